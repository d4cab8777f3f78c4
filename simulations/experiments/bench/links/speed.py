"""The time and the bytes in which panmesh and Flower reach FedAvg's accuracy on slow links."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from statistics import fmean, median
from typing import Final

from peer.errors import UserError
from peer.learning.flower.running import import_flower
from peer.plan.methods import traits_of
from peer.plan.module_settings import ROUNDS
from simulations.experiments.bench.harness import Row, markdown_table
from simulations.experiments.bench.links.runs import DEVICES, Link, Reached, by_flower, by_panmesh
from simulations.scenarios.real.namespaces import check_possible

RUNS: Final = (("auto", False), ("auto", True), ("cfl", False))
"""Our methods, each with whether it is relayed. A coordinator is always reached directly."""


def link_of(text: str) -> Link:
    """Return the link of a text such as 2,100,1. Raises UserError."""
    try:
        link = Link(*map(float, text.split(",")))
    except (TypeError, ValueError):
        link = Link(0, 0, 0)
    if not (
        0.5 <= link.megabits <= 20 and 0 <= link.milliseconds <= 2000 and 0 <= link.percent <= 10
    ):
        raise UserError(
            f"--links {text} is no link: it needs RATE,MS,LOSS, with 0.5 to 20 Mbit/s, at most "
            "2000 ms and at most 10 %",
            "write 2,100,1 for 2 Mbit/s, a round trip of 100 ms and 1 % of the packets lost",
        )
    return link


def run_links(link: Link, rounds: int = ROUNDS) -> Iterator[Row]:
    """Yield the `row_of` Flower, and of each of the `RUNS`. Raises UserError if the machine cannot
    run them, and FederationError when a process fails."""
    check_possible(DEVICES + 1, "--links")
    import_flower()
    flowers = by_flower(link, rounds)
    yield row_of("Flower", flowers, flowers, link)
    for method, is_relayed in RUNS:
        reached = by_panmesh(method, link, rounds, is_relayed=is_relayed)
        name = method + ", relayed" * is_relayed
        yield row_of(name, reached, flowers, link, is_central=traits_of(method).is_central)


def row_of(
    name: str,
    reached: Sequence[Reached],
    flowers: Sequence[Reached],
    link: Link,
    *,
    is_central: bool = False,
) -> Row:
    """Compare a run with Flower's, whose mean accuracy in the last third of the rounds is the goal.

    `round`, `seconds` and `megabytes` are of the first round that has it, or else None. `steady` is
    the median round's time over what its bytes or its training need, and `heaviest` the most bytes
    of a round over the median's.
    """
    goal = fmean(end.accuracy for end in flowers[2 * len(flowers) // 3 :])
    t, first = _first_with(goal, reached)
    _, rival = _first_with(min(goal, max(end.accuracy for end in flowers)), flowers)
    assert rival is not None
    steps = [*pairwise([Reached(0, 0, 0), *reached])]
    moved = [after.moved - before.moved for before, after in steps]
    return {
        "run": name,
        "goal": goal,
        "round": t,
        "seconds": first and first.seconds,
        "megabytes": first and first.moved / 1e6,
        "ratio": first and first.seconds / rival.seconds,
        "all_seconds": reached[-1].seconds,
        "accuracy": reached[-1].accuracy,
        "steady": median(_over_need(*step, link, is_central=is_central) for step in steps[1:])
        if reached[-1].received
        else None,
        "heaviest": max(moved) / median(moved),
    }


def _first_with(goal: float, reached: Sequence[Reached]) -> tuple[int | None, Reached | None]:
    return next(
        ((t, end) for t, end in enumerate(reached, 1) if end.accuracy >= goal), (None, None)
    )


def _over_need(before: Reached, after: Reached, link: Link, *, is_central: bool) -> float:
    sent, received = after.sent - before.sent, after.received - before.received
    # A coordinator sends only after it has received.
    in_turn = sent + received if is_central else max(sent, received)
    return (after.seconds - before.seconds) / max(in_turn / link.rate, after.computed)


def links_text(rows: Sequence[Row]) -> str:
    """Return the rows of `run_links` as a sentence and a Markdown table."""
    formats = {
        "run": "", "round": "d", "seconds": ".0f", "ratio": ".2f", "megabytes": ".0f",
        "all_seconds": ".0f", "accuracy": ".1%", "steady": ".2f", "heaviest": ".1f",
    }  # fmt: skip
    cells = [
        {key: "" if row[key] is None else format(row[key], form) for key, form in formats.items()}
        for row in rows
    ]
    table = markdown_table(
        "| run | rounds to the goal | seconds | ratio | MB a device | all rounds, s "
        "| last accuracy | a steady round over its need | heaviest round over the median |",
        "| " + " | ".join(f"{{{key}}}" for key in formats) + " |",
        cells,
    )
    return f"The goal is FedAvg's accuracy of {rows[0]['goal']:.1%}.\n\n{table}"
