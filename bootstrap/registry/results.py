"""The results of a federation: every peer's last status, kept until it is printed.

Pure: the time is passed in. Each peer reports the figures of its own model on its own test set.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from statistics import fmean
from typing import Annotated, Any

from pydantic import BaseModel, ConfigDict

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError
from peer.metrics.headline import headline_of
from peer.metrics.verdict import OMITTED_IF_NONE
from peer.network.wire.fields import Digest, Index, PeerId, Round, Status
from peer.plan import Plan
from peer.plan.history import continued

RESULTS = "results.json"
"""The file of a bootstrap node's state directory that holds them."""


class PeerResult(BaseModel):
    """A peer's progress, as it reports it."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    peer: PeerId
    """The peer's id."""
    round: Round
    """Its last finished round."""
    finished: bool
    """Whether it has finished all rounds."""
    accuracy: float | None = None
    """From 0 to 1; null if the peer has not told it."""
    precision: float | None = None
    """From 0 to 1; null if the peer has not told it."""
    score: Annotated[float | None, OMITTED_IF_NONE] = None
    """The main metric, unless that is accuracy."""


class _Saved(Checksummed):
    """What the state directory holds: the results, and what they were of, as in a summary.json."""

    plan: Digest
    """The plan's hash."""
    name: str
    """The plan's name."""
    method: str
    dataset: str
    n: int
    rounds: int
    finished: int
    accuracy_mean: float | None
    accuracy_worst: float | None
    precision: float | None
    metric: Annotated[str | None, OMITTED_IF_NONE] = None
    direction: Annotated[str | None, OMITTED_IF_NONE] = None
    score_mean: Annotated[float | None, OMITTED_IF_NONE] = None
    score_worst: Annotated[float | None, OMITTED_IF_NONE] = None
    until: Annotated[int | str | None, OMITTED_IF_NONE] = None
    rolling: Annotated[bool | None, OMITTED_IF_NONE] = None
    peers: dict[Index, PeerResult]
    """Each peer's result, by index."""

    @property
    def front(self) -> int:
        return max((result.round for result in self.peers.values()), default=0)


def _saved_in(state: Path | None) -> _Saved | None:
    """`Results.load` reports a damaged file."""
    with suppress(FileNotFoundError, StateError):
        return None if state is None else _Saved.load(state / RESULTS)
    return None


def front_in(state: Path) -> int:
    """Return the latest round that a peer has reported to the node of a state directory."""
    saved = _saved_in(state)
    return 0 if saved is None else saved.front


def plan_in(state: Path | None, plan: Plan) -> Plan:
    """Return the plan by which the node of a state directory goes on: see `continued`."""
    if (saved := _saved_in(state)) is None:
        return plan
    before = plan.model_copy(update=saved.model_dump(include={"rounds", "until", "rolling"}))
    # A coordinator may be two rounds ahead of what was saved, and all must end in the same round.
    t = saved.front + 2 * plan.traits.is_central
    return continued(plan, before, t) if before.digest == saved.plan else plan


class Results:
    """The results of a plan's peers by index, and whether more are to come.

    [choice] Figures are of finished peers only. Once one has finished, the others are waited for
    while any of them is present, and `patience` seconds longer: a dead peer may restart.
    """

    def __init__(self, plan: Plan, *, patience: float, now: float) -> None:
        self.plan = plan
        self.headline = headline_of(plan)
        self.peers: dict[int, PeerResult] = {}
        self.changed = False
        """Whether there is something that `save` has not saved."""
        self._patience = patience
        self._awaited = now

    def note(self, index: int, peer: str, status: Status) -> None:
        """Take in a peer's report.

        A finished peer that restarts is still finished, and figures that it omits then are kept.
        """
        new = PeerResult(
            peer=peer,
            round=status.finished,
            finished=status.done,
            accuracy=status.accuracy,
            precision=status.precision,
            score=status.score,
        )
        before = self.peers.get(index)
        if before is not None and before.peer == peer and before.finished:
            if not new.finished:
                return
            told = new.model_dump(exclude_none=True)
            new = before.model_copy(update=told)
        if new != before:
            self.peers[index] = new
            self.changed = True

    @property
    def finished(self) -> list[PeerResult]:
        """Those of the peers that have finished, by index."""
        return [result for _, result in sorted(self.peers.items()) if result.finished]

    @property
    def missing(self) -> list[int]:
        """The sorted indices of those that have not finished."""
        return [i for i in self.indices if not self.has_finished(i)]

    @property
    def indices(self) -> list[int]:
        """Those of all n peers; where the membership is open, of the peers that have come."""
        return [*range(self.plan.n)] or sorted(self.peers)

    @property
    def are_complete(self) -> bool:
        """Whether there are peers, and all have finished."""
        return bool(self.peers) and not self.missing

    def forget(self, index: int) -> None:
        """Drop the result of a revoked peer."""
        self.changed |= self.peers.pop(index, None) is not None

    def has_finished(self, index: int) -> bool:
        """Return whether the peer of an index has, at any time."""
        return index in self.peers and self.peers[index].finished

    def over(self, present: Iterable[int], now: float) -> bool:
        """Return whether nothing more is to be waited for, given who is here now."""
        if not all(map(self.has_finished, present)):
            self._awaited = now
        finished = len(self.finished)
        return self.are_complete or (finished > 0 and now - self._awaited >= self._patience)

    @property
    def precisions(self) -> list[float]:
        """Those that are known, of those that have finished; none without true clusters."""
        return [r.precision for r in self.finished if r.precision is not None]

    def score_of(self, index: int) -> float | None:
        """Return the headline metric of a peer; None unless it has finished and reported it."""
        return self.headline.of_status(self.peers[index]) if self.has_finished(index) else None

    def summary(self) -> dict[str, Any]:
        """Return what was run and the figures of merit, by the names of a summary.json."""
        accuracies = [r.accuracy for r in self.finished if r.accuracy is not None]
        precisions = self.precisions
        scores = self.headline.summary(result.score for result in self.finished)
        return {
            "name": self.plan.name,
            "method": self.plan.method,
            "dataset": self.plan.data,
            "n": len(self.indices),
            "rounds": self.plan.rounds if self.plan.until == "open" else self.plan.last,
            "finished": len(self.finished),
            "accuracy_mean": fmean(accuracies) if accuracies else None,
            "accuracy_worst": min(accuracies, default=None),
            "precision": fmean(precisions) if precisions else None,
            **({} if self.headline.is_accuracy else scores),
        }

    def save(self, directory: Path) -> None:
        """Write the results to a state directory, atomically. Raises OSError."""
        peers = dict(sorted(self.peers.items()))
        founded = self.plan.model_dump(include={"rounds", "until", "rolling"})
        saved = _Saved(plan=self.plan.digest, **(self.summary() | founded), peers=peers)
        saved.write(directory / RESULTS)
        self.changed = False

    def load(self, directory: Path) -> None:
        """Take over what `save` wrote, if there is anything.

        Raises StateError when the file is damaged or belongs to another plan.
        """
        path = directory / RESULTS
        try:
            saved = _Saved.load(path)
        except FileNotFoundError:
            return
        if saved.plan != self.plan.digest:
            raise StateError(f"{path} belongs to a federation of another plan")
        self.peers = {
            index: own
            if own.round >= self.plan.last
            else own.model_copy(update={"finished": False})
            for index, own in saved.peers.items()
        }
        self.changed = (saved.until, saved.rolling) != (self.plan.until, self.plan.rolling)
