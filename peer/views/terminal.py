"""What a person sees of a running peer or federation: a line, one live line, or a live table.

Live views are for terminals only; elsewhere there are a few plain lines, so that the output of a
service or a test stays readable. Rich is imported when a live view or a table is made.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any, Self, TextIO

from peer.base.progress import bars, drawn_by_view, tell
from peer.metrics import app_text
from peer.metrics.curves import learning_texts
from peer.metrics.formatting import (
    CLUSTER_COLOURS,
    columns_of,
    human_bytes,
    peer_title,
    percent,
    ratio,
    round_of,
    rounds_of,
    site_cell,
)
from peer.metrics.headline import (
    BALANCED_ACCURACY,
    balanced_beside,
    headline_of,
    positive_of,
    row_cells,
)
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.plan.tables.common import MAX_PEERS
from peer.text.terminal import print

if TYPE_CHECKING:
    from rich.console import JustifyMethod, RenderableType
    from rich.live import Live
    from rich.table import Table
    from rich.text import Text

log = logging.getLogger(__name__)

LINE_SECONDS = 10.0
"""Seconds after which a peer without a live view has something to tell of its rounds again."""
PAUSE_SECONDS = 3.0
"""[choice] Seconds without a finished round that count as a pause."""
LINES = 10
"""Lines about its rounds that a peer tells at least, if it runs as many."""
_FRAME = 8
"""Lines of a federation's table beside those of its peers."""
_FIGURES = ("cluster", "round", "score", "balanced", "bag", "precision", "sent", "received")
_STYLES = {"killed": "red", "failed": "red", "finished": "green"}


def table(
    rows: Sequence[Mapping[str, str | Text]],
    headings: Mapping[str, str],
    *,
    left: Collection[str] = (),
    unbroken: Collection[str] = (),
    **look: Any,
) -> Table:
    """Return a table with a column for each key of `headings`. No cell is taken for markup.

    Columns are aligned to the right unless they are in `left`, and are folded to fit the terminal
    unless they are `unbroken`. `look` are arguments of rich's `Table`.
    """
    from rich.table import Table
    from rich.text import Text

    made = Table(**look)
    for key, heading in headings.items():
        side: JustifyMethod = "left" if key in left else "right"
        made.add_column(Text(heading), justify=side, no_wrap=key in unbroken, overflow="fold")
    for row in rows:
        cells = (row[key] for key in headings)
        made.add_row(*(Text(cell) if isinstance(cell, str) else cell for cell in cells))
    return made


def cluster_mark(cell: str) -> Text:
    """Return the cell of a cluster with a square of its colour; a dash stays a dash."""
    from rich.text import Text

    if cell == "-":
        return Text(cell)
    return Text(f"■ {cell}", CLUSTER_COLOURS[int(cell) % len(CLUSTER_COLOURS)])


class LiveView:
    """Shows `__rich__` of a subclass while the block runs, if the output is a terminal."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream or sys.stdout
        self._live: Live | None = None
        self._drawing = ExitStack()

    @property
    def live(self) -> bool:
        """Whether the view redraws itself; otherwise it only prints a first and a last line."""
        return self._live is not None

    def first_line(self) -> str:
        """Return what to print at the start when there is no terminal; nothing if empty."""
        return ""

    def last_line(self) -> str:
        """Return what to print at the end when there is no terminal; nothing if empty."""
        return ""

    def __enter__(self) -> Self:
        if self._stream.isatty():
            from rich.live import Live

            from peer.text.console import Console

            console = Console(file=self._stream)
            self._live = Live(get_renderable=self._with_bars, console=console, refresh_per_second=4)
            self._drawing.enter_context(drawn_by_view())
            self._live.start()
        elif line := self.first_line():
            print(line, file=self._stream, flush=True)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if self._live is not None:
            self._live.stop()
            self._drawing.close()
        elif error is None and (line := self.last_line()):
            print(line, file=self._stream, flush=True)

    def _with_bars(self) -> RenderableType:
        from rich.console import Group

        return Group(bars(), self._render()) if bars().tasks else self._render()

    def _render(self) -> RenderableType:
        raise NotImplementedError


def round_line(plan: Plan, row: MetricRow) -> str:
    """Return a line about a finished round of one peer."""
    parts = [plan.name, peer_title(plan, row.index), f"round {round_of(plan, row.t, '/')}"]
    headline = headline_of(plan).for_class(positive_of(plan))
    if row.by_app:
        parts.append(app_text.round_text(headline, row))
    elif plan.blends and not plan.periods.ends(row.t):  # the row's score is the bare network's
        parts.append(f"next model after round {plan.periods.end_of(row.t)}")
    else:
        parts.append(headline.text(headline.of(row)))
    if row.t >= plan.last and (balanced := balanced_beside(plan, row)) is not None:
        parts.append(BALANCED_ACCURACY.text(balanced))
    parts += learning_texts(row, headline)
    if row.bag_size is not None:
        parts.append(f"partners {row.bag_size}")
    if row.precision is not None:
        parts.append(f"precision {ratio(row.precision)}")
    if row.epsilon is not None:
        parts.append(f"epsilon {row.epsilon:.2f}")
    parts.append(f"sent {human_bytes(row.wire_sent)}")
    parts.append(f"received {human_bytes(row.wire_received)}")
    return "  ".join(parts)


class Throttle:
    """Tells a line of a peer once in `LINE_SECONDS`, and the newest untold one before a pause."""

    def __init__(self, clock: Callable[[], float], began: float) -> None:
        self._clock, self._began = clock, began
        self._told: dict[int, float] = {}
        self._untold: dict[int, Callable[[], None]] = {}
        self._timers: dict[int, asyncio.TimerHandle] = {}

    def after_round(
        self, index: int, tell: Callable[[], None] | None, *, due: bool = False
    ) -> None:
        """Take in that a peer has finished a round, and how to `tell` its news, if it has any."""
        if tell is not None:
            self._untold[index] = tell
        if timer := self._timers.pop(index, None):
            timer.cancel()
        if due or self._clock() - self._told.get(index, self._began) >= LINE_SECONDS:
            self._tell(index)
        elif index in self._untold:
            with suppress(RuntimeError):  # without an event loop, nobody pauses
                loop = asyncio.get_running_loop()
                self._timers[index] = loop.call_later(PAUSE_SECONDS, self._tell, index)

    def flush(self) -> None:
        """Tell all that is untold."""
        for index in list(self._untold):
            self._tell(index)

    def _tell(self, index: int) -> None:
        if tell := self._untold.pop(index, None):
            self._told[index] = self._clock()
            tell()


class RoundLog:
    """Logs some of the finished rounds of a process's peers, so that one sees that they train.

    A peer's first and last round, every tenth of the plan's rounds (of the first T, where they are
    open), any that ends `LINE_SECONDS` or more after its previous line, and the last before a
    pause.
    Replicas go in step, so the lowest index speaks for all until the last of the plan's rounds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._lines = Throttle(clock, clock())
        self._speaker = MAX_PEERS

    def update(self, plan: Plan, row: MetricRow) -> None:
        """Log a finished round, or keep still."""
        planned = plan.rounds if plan.until == "open" else plan.last
        self._speaker = min(self._speaker, row.index)
        if row.index != self._speaker and row.t != planned:
            return
        due = row.t in (1, planned) or (row.t < planned and row.t % max(1, planned // LINES) == 0)
        self._lines.after_round(row.index, lambda: log.info(round_line(plan, row)), due=due)


class PeerView(LiveView):
    """One live line about a single peer."""

    def __init__(self, *, stream: TextIO | None = None) -> None:
        super().__init__(stream)
        self._latest: tuple[Plan, MetricRow] | None = None

    def update(self, plan: Plan, row: MetricRow) -> None:
        """Show a finished round."""
        self._latest = plan, row

    def _render(self) -> Text:
        from rich.text import Text

        # Nothing until then: what the peer waits for is in the log.
        line = round_line(*self._latest) if self._latest else ""
        # A line with balanced accuracy or further figures is long, and must show all of it.
        row = self._latest[1] if self._latest else None
        is_long = BALANCED_ACCURACY.title in line or (row and (row.by_app or row.learning))
        return Text(line, no_wrap=not is_long, overflow="ellipsis")


class FederationView(LiveView):
    """A live table of a federation of n peers, a line a peer and one of totals."""

    def __init__(self, plan: Plan, *, stream: TextIO | None = None) -> None:
        super().__init__(stream)
        self._plan = plan
        self._headline = headline_of(plan)
        self._rows: dict[int, MetricRow] = {}
        self._states: dict[int, str] = {}
        self._present = 0
        self._next_line = time.monotonic() + LINE_SECONDS

    def present(self, count: int) -> None:
        """Show how many peers have joined. Without a terminal, tell the progress now and then."""
        self._present = count
        if not self.live and time.monotonic() >= self._next_line:
            self._next_line = time.monotonic() + LINE_SECONDS
            tell(self._progress())

    def _progress(self) -> str:
        plan, done = self._plan, sum(row.t for row in list(self._rows.values()))
        if done:
            return f"{done:,} of {plan.n * plan.last:,} peer rounds"
        return f"{self._present} of {plan.n} peers present"

    def update(self, row: MetricRow) -> None:
        """Show a finished round of one peer."""
        self._rows[row.index] = row
        self._states[row.index] = "finished" if row.t >= self._plan.last else "running"

    def state(self, index: int, word: str) -> None:
        """Show the state of one peer: running, finished, killed, failed."""
        self._states[index] = word

    def first_line(self) -> str:
        plan = self._plan
        return f"starting {plan.n} peers: {plan.method} on {plan.data}, {rounds_of(plan)}"

    def last_line(self) -> str:
        total = self._totals()
        finished = sum(row.t >= self._plan.last for row in self._rows.values())
        titles = {"balanced": BALANCED_ACCURACY.title, "precision": "precision"}
        parts = [f"{self._headline.title} {total['score']}"]
        parts += [f"{title} {total[key]}" for key, title in titles.items() if total[key] != "-"]
        parts.append(f"{total['sent']} sent")
        return f"{finished} of {self._plan.n} peers finished: {', '.join(parts)}"

    def _totals(self) -> Mapping[str, str]:
        rows = list(self._rows.values())
        headline = self._headline
        precision = [row.precision for row in rows if row.precision is not None]
        return {
            "peer": "all",
            "round": str(min((row.t for row in rows), default=0)),
            "score": headline.format(headline.mean(map(headline.of, rows)))
            + app_text.mark(app_text.app_summary(rows).get("by_app")),
            "balanced": percent(headline.mean(balanced_beside(self._plan, row) for row in rows)),
            "precision": ratio(sum(precision) / len(precision) if precision else None),
            "sent": human_bytes(sum(row.wire_sent for row in rows)),
            "received": human_bytes(sum(row.wire_received for row in rows)),
        }

    def _render(self) -> Table:
        from rich import box

        plan, totals = self._plan, self._totals()
        shown = plan.n
        if self._live is not None and self._live.is_started:
            # More lines would push the totals off the screen, and drawing them slows the peers.
            shown = min(shown, max(1, self._live.console.height - _FRAME))
        rows = [self._cells(index) for index in range(shown)]
        hidden = f"; the first {shown} peers are shown" if shown < plan.n else ""
        optional = ("site", "cluster", "balanced", "precision")
        titles = {"score": self._headline.title, "balanced": "balanced\naccuracy"}
        titles["bag"] = "learns\nwith"
        headings = columns_of(rows, titles, optional)
        made = table(
            rows,
            headings,
            left=("site", "cluster", "state"),
            box=box.SIMPLE_HEAD,
            padding=(0, 0 if len(headings) > 8 else 1, 0, 0),  # to fit 80 columns
            show_edge=False,
            show_footer=True,
            title_style="bold",
            title=f"{plan.method} on {plan.data}, {rounds_of(plan)}",
            title_justify="left",
            caption=self._progress() + hidden,
            caption_justify="left",
        )
        for key, column in zip(headings, made.columns, strict=True):
            column.footer = totals.get(key, "")
            column.overflow = "fold" if key == "site" else "ellipsis"
        return made

    def _cells(self, index: int) -> dict[str, str | Text]:
        from rich.text import Text

        state, row = self._states.get(index, "starting"), self._rows.get(index)
        cells: dict[str, str | Text] = {"peer": str(index), "site": site_cell(self._plan, index)}
        if row is None:
            return {**cells, **dict.fromkeys(_FIGURES, ""), "state": Text(state, "dim")}
        figures = row_cells(self._plan, row)
        cells |= {key: figures[key] for key in _FIGURES}
        cells["score"] = figures["score"] + app_text.mark(row.by_app)
        cells["cluster"] = cluster_mark(figures["cluster"])
        return cells | {"state": Text(state, _STYLES.get(state, ""))}
