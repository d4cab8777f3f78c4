"""The files a run leaves: who writes them, who reads them, and what the summary says.

A run directory holds `plan.toml`, `metrics.jsonl` (a row a peer and round), `topology.jsonl` (who
averaged with whom) and `summary.json`; of live peers `traffic.json` (bytes by message kind), and of
all runs but those of a study `models/`, every peer's final model. A peer's state directory is the
run directory of that one peer; `merge` makes a federation's of several.

Rows are appended and flushed. Only a plan that goes on past round T drops old ones. A process
killed while it writes leaves a torn last line: readers drop it and the next writer cuts it off. A
round that is run again after a restart appends its row again: the last row of each (peer, round)
counts.
"""

from __future__ import annotations

import json
import logging
import math
import os
import platform
import re
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from pydantic import ValidationError

from peer.base.files.atomic import OWNER_ONLY, mode_in, write_atomically
from peer.base.files.formats import RUN, Format
from peer.base.files.user_files import parse_json, text_of
from peer.errors import StateError, UserError
from peer.metrics.app_text import app_summary
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow, clusters_found, is_untrained
from peer.metrics.verdict_figures import count_verdicts, verdict_in
from peer.plan import Plan
from peer.plan.adjustment import TUNABLE, changes_text, values_of
from peer.plan.catalog import model_of
from peer.plan.mistakes import describe
from peer.plan.periods import ENDLESS, OPEN
from peer.plan.plan import ADJUSTABLE

if TYPE_CHECKING:  # not otherwise: a bootstrap node needs no numpy
    from peer.learning.learner import LocalState

log = logging.getLogger(__name__)

METRICS = "metrics.jsonl"
TOPOLOGY = "topology.jsonl"
PLAN = "plan.toml"
SUMMARY = "summary.json"
TRAFFIC = "traffic.json"
HEALTH = "health.json"
COMPARISON = "comparison.json"
ADMISSION = "admission.json"
"""A `peer.storage.admission.Admission`."""
INVITATIONS = "invitations.json"
NODE_KEY = "bootstrap.pem"
"""The devices and the secret key, in the directory of a bootstrap node with tickets."""
START = "start.safetensors"
"""A `peer.storage.start.Start`, of `MAX_START` bytes at most."""
MAX_START = 2 << 30
MAX_JSON_BYTES = 1 << 28
"""Of a summary, or any other JSON file of a run."""
KEPT_ROUNDS = 500
"""Rounds whose rows stay where a plan goes on; up to as many again gather between two cuts."""
INTERRUPTED = "interrupted"
"""Key of a summary that says that the run was ended before its last round."""
MODELS = "models"
REPLICA = "replica-"
EARLIER = "earlier"
"""The folder of what a device or a node had before each change of its federation."""
LEFT = "left.txt"
"""The mark of a device that has left its federation for good."""
_MARK = f'"{RUN.key}":{RUN.version}'
"""The first field of a row in a file."""
_ANY_MARK = re.compile(rf'"{RUN.key}": ?(\d+)'.encode())


RowT = TypeVar("RowT", MetricRow, TopologyRow)

Revision = Callable[[MetricRow, TopologyRow], tuple[MetricRow, TopologyRow]]
"""The rows of a round -> those that take their place."""


@cache
def panmesh_version() -> str:
    """Return the installed version of panmesh, or "unknown" in a tree that is not installed."""
    try:
        return version("panmesh")
    except PackageNotFoundError:
        return "unknown"


class RunWriter:
    """Writes a run directory, row by row; one writer a directory at a time.

    Opens or goes on with the directory `path` of `plan`. Raises StateError when it holds a run of
    another plan or cannot be written, UserError when a row in it is damaged. The summary of a run
    that it has written from the first row on needs no second look at the rows. Unless it `cuts`, it
    keeps the old rows of a plan that goes on.
    """

    def __init__(self, path: Path, plan: Plan, *, cuts: bool = True) -> None:
        self.path = path
        self.plan = plan
        self._cut_at = 0 if cuts else ENDLESS
        try:
            path.mkdir(parents=True, exist_ok=True)
            self._tally = None if holds_rows(path) else RunTally(plan)
            self._keep_plan()  # first: a run that is killed here is still known for one
            for name, read in ((METRICS, read_metrics), (TOPOLOGY, read_topology)):
                _cut_torn_line(path / name)
                if (path / name).exists():  # now, rather than when all is summed up
                    read(path)
            self._open()
        except OSError as error:
            raise StateError(f"cannot write the run directory {path}: {error}") from None

    def _open(self) -> None:
        for path in (self.path / METRICS, self.path / TOPOLOGY):
            os.close(os.open(path, os.O_CREAT | os.O_WRONLY, mode_in(self.path)))
        self._metrics = (self.path / METRICS).open("a", encoding="utf-8")
        self._topology = (self.path / TOPOLOGY).open("a", encoding="utf-8")

    def _cut(self, t: int) -> None:
        """Drop the rows that are `KEPT_ROUNDS` older than round t, but for the last verdict's."""
        self.close()
        metrics = read_metrics(self.path)
        judged = max((row.t for row in metrics if row.verdict is not None), default=0)
        for name, rows in ((METRICS, metrics), (TOPOLOGY, read_topology(self.path))):
            kept = [row for row in rows if row.t > t - KEPT_ROUNDS or row.t == judged]
            if len(kept) < len(rows):
                write_atomically(self.path / name, "".join(map(_line, kept)))
        self._cut_at = t + KEPT_ROUNDS
        self._open()

    def rename(self, devices: tuple[str, ...]) -> None:
        """Write other names of devices into the directory's plan. Raises StateError."""
        self.plan = self.plan.model_copy(update={"devices": devices})
        try:
            self._keep_plan()
        except OSError as error:
            raise StateError(f"cannot write to {self.path}: {error}") from None

    def _keep_plan(self) -> None:
        file = self.path / PLAN
        stored = Plan.load(file) if file.exists() else None
        is_same = stored is not None and stored.digest == self.plan.digest
        if stored is not None and is_same:
            keys = (*ADJUSTABLE, *TUNABLE)
            if values_of(stored, keys) == values_of(self.plan, keys):
                return
            if changes := changes_text(stored, self.plan):
                log.info("the models are kept, and the plan changes %s", changes)
        # A plan that was refused before its first round does not stand in another's way.
        rows = [path for name in (METRICS, TOPOLOGY) if (path := self.path / name).exists()]
        if stored is not None and not is_same and any(path.stat().st_size for path in rows):
            raise StateError(f"{self.path} holds a run of another plan")
        write_atomically(file, provenance() + RUN.comment + self.plan.to_toml())

    def append(self, metric: MetricRow, topology: TopologyRow) -> None:
        """Add a finished round of one peer. Raises StateError when the disk does not take it."""
        try:
            if self.plan.until is not None and metric.t > max(self._cut_at, KEPT_ROUNDS):
                self._cut(metric.t)
            # Topology first: a metrics row says that the round is complete.
            for file, row in ((self._topology, topology), (self._metrics, metric)):
                file.write(_line(row))
                file.flush()
        except OSError as error:
            raise StateError(f"cannot write to {self.path}: {error}") from None
        if self._tally is not None:
            self._tally.add(metric)
            self._tally.add_topology(topology)

    def write_model(
        self, index: int, tensors: LocalState, marks: Mapping[str, str] | None = None
    ) -> None:
        """Write the final model of a peer by the names of its tensors, with further metadata
        `marks`. Raises StateError."""
        from peer.base.files.tensor_file import tensor_file

        path = self.path / MODELS / f"peer-{index:03}.safetensors"
        try:
            path.parent.mkdir(exist_ok=True)
            write_atomically(
                path,
                tensor_file(tensors, RUN.metadata | {"plan": self.plan.digest, **(marks or {})}),
                mode=OWNER_ONLY,
            )
        except OSError as error:
            raise StateError(f"cannot write {path}: {error.strerror}") from None

    def write_traffic(self, traffic: Mapping[str, Any]) -> None:
        """Replace traffic.json: nested mappings of byte counts, by direction and message kind."""
        write_json(self.path / TRAFFIC, traffic)

    def write_summary(
        self, *, wall_s: float, extra: Mapping[str, Any] | None = None
    ) -> dict[str, Any]:
        """Replace summary.json by the summary of the rows so far, and return it."""
        if self._tally is None:
            return write_summary(self.path, self.plan, wall_s=wall_s, extra=extra)
        summary = self._tally.summary(wall_s=wall_s, extra=extra)
        write_json(self.path / SUMMARY, summary)
        return summary

    def close(self) -> None:
        """Close the files; closing twice is harmless."""
        self._metrics.close()
        self._topology.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _line(row: MetricRow | TopologyRow) -> str:
    return f"{{{_MARK},{row.model_dump_json()[1:]}\n"


class RowReader(Generic[RowT]):
    """Follows a file of rows while it grows: every call of `poll` returns the new whole rows.

    Lines that are no rows are left out, and counted as `damaged`. A file that was cut is read
    again from its start.
    """

    def __init__(self, path: Path, kind: type[RowT]) -> None:
        self.path = path
        self._kind: type[RowT] = kind
        self._offset = self._inode = 0
        self.damaged = 0

    def poll(self) -> list[RowT]:
        """Return the rows since the last call; none while the file does not exist."""
        try:
            with self.path.open("rb") as file:
                if self._inode != (inode := os.fstat(file.fileno()).st_ino):
                    self._offset, self._inode = 0, inode
                file.seek(self._offset)
                block = file.read()
        except FileNotFoundError:
            return []
        # Only whole lines are taken, so the cut of a torn line lies behind the offset.
        whole = block[: block.rfind(b"\n") + 1]
        self._offset += len(whole)
        rows = []
        for line in whole.splitlines():
            try:
                rows.append(self._kind.model_validate_json(line))
            except ValidationError:
                self.damaged += 1
        return rows


def holds_rows(run: Path) -> bool:
    """Return whether a run has left rows of metrics in a directory."""
    rows = run / METRICS
    return rows.exists() and rows.stat().st_size > 0


def read_metrics(run: Path) -> list[MetricRow]:
    """Return the metrics of a run directory, by round and index.

    Raises UserError when there are none or a line is not a row of metrics.
    """
    return _read(run / METRICS, MetricRow)


def read_topology(run: Path) -> list[TopologyRow]:
    """Return the topology of a run directory, by round and index. Raises as `read_metrics`."""
    return _read(run / TOPOLOGY, TopologyRow)


def read_plan(run: Path) -> Plan:
    """Return the plan of a run directory. Raises UserError when it has none."""
    return Plan.load(run / PLAN)


def read_json(path: Path, form: Format = RUN) -> dict[str, Any]:
    """Return the object of a JSON file, {} if there is no such file. Raises UserError otherwise."""
    try:
        if not path.exists():
            return {}
        table = parse_json(text_of(path, "the file", limit=MAX_JSON_BYTES))
    except (OSError, ValueError) as error:
        raise UserError(f"cannot read {path}: {error}") from None
    if not isinstance(table, dict):
        raise UserError(f"{path} does not hold a JSON object")
    form.check(table, path)
    return table


def final_rows(rows: Iterable[RowT]) -> list[RowT]:
    """Return each peer's row of its last round, by index."""
    last: dict[int, RowT] = {}
    for row in rows:
        if row.index not in last or row.t >= last[row.index].t:
            last[row.index] = row
    return [last[index] for index in sorted(last)]


class RunTally:
    """The figures of a run, row by row: it keeps each peer's last row, not all rows.

    Each (peer, round) must be added once.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._last: dict[int, MetricRow] = {}
        self._judged: dict[int, MetricRow] = {}
        self._judged_choices: dict[int, TopologyRow] = {}
        self._bags: dict[int, tuple[int, frozenset[int]]] = {}
        self._late = self._missing = 0
        self._diverged: Counter[int] = Counter()
        self._untrained: dict[int, bool] = {}

    def add(self, row: MetricRow) -> None:
        """Count a row of metrics."""
        if row.index not in self._last or row.t >= self._last[row.index].t:
            self._last[row.index] = row
        if row.verdict is not None and row.t >= self._judged.get(row.index, row).t:
            self._judged[row.index] = row
        self._late += row.late
        self._missing += row.missing
        self._diverged[row.index] += row.diverged
        if row.notes.get("took_part", True):
            untrained = is_untrained([(row.diverged, row.notes)])
            self._untrained[row.index] = untrained and self._untrained.get(row.index, True)

    def add_topology(self, row: TopologyRow) -> None:
        """Take in a row of topology, after the metrics of its round."""
        if row.index in self._judged and self._judged[row.index].t == row.t:
            self._judged_choices[row.index] = row
        if row.index not in self._bags or row.t >= self._bags[row.index][0]:
            self._bags[row.index] = row.t, frozenset(row.bag)

    def summary(self, *, wall_s: float, extra: Mapping[str, Any] | None = None) -> dict[str, Any]:
        """Return the summary of a run: what was run, and its figures of merit at the last round.

        Figures are means over the peers with rows, each at its own last round (`finished` counts
        those that reached the plan's last); null where no peer has the figure. `bytes_sent` and
        `bytes_received` are payload (models and evidence), `wire_sent` and `wire_received`
        everything; all in bytes, summed over peers, attackers too; all other figures are of honest
        peers. `epsilon_most` is the largest that any has spent, null without privacy. Training
        diverged in `diverged_rounds` rounds of `diverged_peers` peers; `untrained_peers` counts
        those with no successful training. `extra` is added as it is. `score_mean` and
        `score_worst` are of the headline `metric`, which is better in its `direction`.
        """
        plan, headline = self._plan, headline_of(self._plan)
        last = [self._last[index] for index in sorted(self._last)]
        honest = [row for row in last if not row.attacker]
        accuracies = _present(row.accuracy for row in honest)
        loss = _mean(_present(row.loss for row in honest))
        judged = (self._judged.get(row.index, row) for row in honest)
        verdicts = [verdict_in(plan, row, self._judged_choices.get(row.index)) for row in judged]
        return {
            "method": plan.method,
            "dataset": plan.data,
            "partition": plan.partition.label,
            "n": plan.n or len(last),
            "seed": plan.seed,
            "rounds": plan.rounds if plan.until == OPEN else plan.last,
            "options": plan.options,
            "accuracy_mean": _mean(accuracies),
            "accuracy_worst": min(accuracies, default=None),
            **headline.summary(map(headline.of, honest)),
            "precision": _mean(_present(row.precision for row in honest)),
            "recall": _mean(_present(row.recall for row in honest)),
            "clusters_found": self._clusters_found(),
            "bytes_sent": sum(row.payload_sent for row in last),
            "bytes_received": sum(row.payload_received for row in last),
            "wire_sent": sum(row.wire_sent for row in last),
            "wire_received": sum(row.wire_received for row in last),
            "loss_mean": loss,
            "perplexity": perplexity(plan, loss),
            **_own_metrics(honest),
            **app_summary(honest),
            **count_verdicts(told.verdict for told in verdicts if told),
            "epsilon_most": max(_present(row.epsilon for row in honest), default=None),
            "peers": len(last),
            "finished": sum(row.t >= plan.last for row in last),
            "late": self._late,
            "missing": self._missing,
            "diverged_rounds": self._diverged.total(),
            "diverged_peers": sum(count > 0 for count in self._diverged.values()),
            "untrained_peers": sum(self._untrained.values()),
            "wall_s": round(wall_s, 3),
            "version": panmesh_version(),
            "data_version": 4,  # the rules of reading and splitting where a spec has no #version
            **RUN.fields,
            **(extra or {}),
        }

    def _clusters_found(self) -> int | None:
        """Return the number of clusters: of mutual bags, or of models where rows name no bags."""
        bags = {index: bag for index, (_, bag) in self._bags.items()}
        if len(bags) > 1 and any(bags.values()):
            return clusters_found(bags)
        listed = any(row.bag_size for row in self._last.values())
        names = [row.notes.get("node", row.notes.get("model")) for row in self._last.values()]
        return len(set(names)) if listed and None not in names else None


def summarise(
    plan: Plan,
    rows: Iterable[MetricRow],
    topology: Iterable[TopologyRow],
    *,
    wall_s: float,
    extra: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """Return the summary of the rows of a run, see `RunTally.summary`."""
    tally = RunTally(plan)
    for row in rows:
        tally.add(row)
    for choice in topology:
        tally.add_topology(choice)
    return tally.summary(wall_s=wall_s, extra=extra)


def _own_metrics(rows: Sequence[MetricRow]) -> dict[str, dict[str, float | None]]:
    """Return the means of metrics of one's own; no entry where there are none."""
    names = dict.fromkeys(name for row in rows for name in row.metrics)
    means = {n: _mean(_present(row.metrics.get(n) for row in rows)) for n in names}
    return {"metrics": means} if means else {}


def perplexity(plan: Plan, loss: float | None) -> float | None:
    """Return exp(loss), where the plan's model is one of text: else it means nothing.

    [choice] Of several peers, exp of their mean loss: that of all their test words together, where
    they are equally many.
    """
    return None if loss is None or not model_of(plan.model).text else math.exp(min(loss, 700.0))


def write_summary(
    run: Path, plan: Plan, *, wall_s: float, extra: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Write summary.json of a run directory from its rows, and return it."""
    summary = summarise(plan, read_metrics(run), read_topology(run), wall_s=wall_s, extra=extra)
    write_json(run / SUMMARY, summary)
    return summary


def find_runs(path: Path) -> list[Path]:
    """Return the run directories at `path`: itself, or else those directly below it, by name.

    Raises UserError when there is none.
    """
    if (path / METRICS).exists():
        return [path]
    runs = sorted(file.parent for file in path.glob(f"*/{METRICS}"))
    if not runs:
        raise UserError(
            f"{path} is not a run directory: no {METRICS} in it",
            "give the --out directory of a run, or the --state directories of its peers",
        )
    return runs


def merge(
    sources: Sequence[Path],
    target: Path,
    *,
    wall_s: float | None = None,
    extra: Mapping[str, Any] | None = None,
    attempts: Sequence[Mapping[str, Any]] = (),
    revise: Revision | None = None,
) -> dict[str, Any]:
    """Make the run directory `target` of a federation from its peers' directories.

    Returns the summary, to which `extra` is added. `attempts` are a coordinator's, to split
    clusters: each is told in the row of the first of its members that has one of that round.
    `wall_s` is the federation's wall time; from the first to the last row of metrics when not
    given. `revise` is what is known of rows now and was not when they were written. An earlier run
    in `target` is replaced. Raises UserError when the sources ran different
    plans or two of them are the same peer.
    """
    plan = read_plan(sources[0])
    metrics: list[MetricRow] = []
    topology: list[TopologyRow] = []
    traffic: dict[str, Any] = {}
    owner: dict[int, Path] = {}
    for source in sources:
        if read_plan(source).digest != plan.digest:
            raise UserError(f"{source} ran another plan than {sources[0]}")
        rows = read_metrics(source)
        for index in {row.index for row in rows}:
            if owner.setdefault(index, source) != source:
                raise UserError(f"{source} and {owner[index]} are both peer {index}")
        metrics += rows
        topology += read_topology(source)
        traffic = _add(traffic, read_json(source / TRAFFIC))
    _tell_attempts(metrics, attempts)
    _replace_rows(target, plan, metrics, topology, revise)
    for source in sources:
        for model in (source / MODELS).glob("*.safetensors"):
            (target / MODELS).mkdir(exist_ok=True)
            shutil.copyfile(model, target / MODELS / model.name)
    write_json(target / TRAFFIC, traffic)
    if wall_s is None:
        wall_s = _span(metrics)
    return write_summary(target, plan, wall_s=wall_s, extra=extra)


def write_json(path: Path, value: Mapping[str, Any] | Sequence[Mapping[str, Any]]) -> None:
    """Replace `path` by a JSON object, or a list of them; after a crash the old or the new file is
    there, whole."""
    write_atomically(path, json.dumps(value, indent=2) + "\n")


def _tell_attempts(rows: Sequence[MetricRow], attempts: Sequence[Mapping[str, Any]]) -> None:
    by_place = {(row.t, row.index): row for row in rows}
    for attempt in attempts:
        told = (by_place.get((attempt["t"], index)) for index in attempt["members"])
        if (row := next(filter(None, told), None)) is not None:
            row.notes["attempt"] = dict(attempt)


def _replace_rows(
    target: Path,
    plan: Plan,
    metrics: list[MetricRow],
    topology: list[TopologyRow],
    revise: Revision | None,
) -> None:
    for name in (PLAN, METRICS, TOPOLOGY, SUMMARY, TRAFFIC):
        (target / name).unlink(missing_ok=True)
    if (target / MODELS).exists():
        shutil.rmtree(target / MODELS)
    choices = {(row.t, row.index): row for row in topology}
    with RunWriter(target, plan, cuts=False) as writer:
        for row in sorted(metrics, key=lambda row: (row.t, row.index)):
            silent = TopologyRow(t=row.t, index=row.index, cluster=row.cluster)
            choice = choices.get((row.t, row.index), silent)
            writer.append(*((row, choice) if revise is None else revise(row, choice)))


@cache
@cache
def provenance() -> str:
    """Return the comment lines that say what a run was made with."""
    made_with = {"panmesh": panmesh_version(), "python": platform.python_version()}
    for package in ("torch", "numpy", "scikit-learn", "pyzmq"):
        try:
            made_with[package] = version(package)
        except PackageNotFoundError:
            continue
    return "".join(f"# {name} {number}\n" for name, number in made_with.items())


def _cut_torn_line(path: Path) -> None:
    """Cut off what follows the last line end: the rest of a row that was being written."""
    if not path.exists():
        return
    with path.open("r+b") as file:
        file.truncate(file.read().rfind(b"\n") + 1)


def _read(path: Path, kind: type[RowT]) -> list[RowT]:
    try:
        block = path.read_bytes()
    except OSError as error:
        raise UserError(f"cannot read {path}: {error}") from None
    rows: dict[tuple[int, int], RowT] = {}
    for number, line in enumerate(block[: block.rfind(b"\n") + 1].splitlines(), start=1):
        if mark := _ANY_MARK.match(line, 1):
            RUN.check({RUN.key: mark[1].decode()}, path)
        try:
            row = kind.model_validate_json(line)
        except ValidationError as error:
            raise UserError(
                f"{path} line {number}: {describe(error)}",
                "remove that line: nothing but the figures of its round is lost",
            ) from None
        rows[row.t, row.index] = row
    return [rows[key] for key in sorted(rows)]


def _present(values: Iterable[float | None]) -> list[float]:
    return [value for value in values if value is not None and math.isfinite(value)]


def _mean(values: Sequence[float]) -> float | None:
    return sum(values) / len(values) if values else None


def _span(rows: Sequence[MetricRow]) -> float:
    """Return the seconds from the start of the first round to the end of the last."""
    if not rows:
        return 0.0
    return max(row.time for row in rows) - min(row.time - row.seconds.round for row in rows)


def _add(left: Mapping[str, Any], right: Mapping[str, Any]) -> dict[str, Any]:
    """Return the sum of two nested mappings of numbers, key by key."""
    total = dict(left)
    for key, value in right.items():
        nested = isinstance(value, dict)
        total[key] = _add(total.get(key, {}), value) if nested else total.get(key, 0) + value
    return total


def replica_states(state: Path) -> list[Path]:
    """Return the directories of the replicas that have run with a state directory, by number."""
    found = [path for path in state.glob(f"{REPLICA}*") if path.name[len(REPLICA) :].isdecimal()]
    return sorted(found, key=lambda path: int(path.name[len(REPLICA) :]))
