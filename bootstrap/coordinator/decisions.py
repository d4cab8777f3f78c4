"""The decisions of a coordinator: a state machine without I/O, to which the time is passed.

Contract. The driver tells it of reports (`report`), of present peers (`set_present`, or `arrive`
and `depart`) and of answers (`answer`). It runs the generators of `begin_round` and `receive`,
opens each exchange that they yield (`open`), and closes it (`close`) when `exchange_is_over`. A
round is valid once the driver has stored it and called `tell`. The bootstrap node drives this by
sockets, the virtual network by computed time.

An exchange is over when all present peers of it have answered, or after its deadline
(`network.round_timeout`) when a quorum of at least two has. A peer without an answer is then
overdue: nobody waits for it until it answers again. [choice] Overdue peers may take part as before.
An exchange without any answer lasts as long as one of its peers is present.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from bootstrap.methods import fedavg
from bootstrap.methods.cfl.server import Attempt
from bootstrap.methods.exchanges import (
    Answers,
    Exchange,
    Exchanges,
    Method,
    Outcome,
    Round,
    Weights,
)
from peer.learning.learner import Vector
from peer.network.wire.fields import Task, Work
from peer.plan import Plan
from peer.rounds.assignment import ClusterAssignment


@dataclass(frozen=True)
class Client:
    """A peer as its last report has it: its id, its samples, its last finished round."""

    peer: str
    samples: int
    finished: int


@dataclass(eq=False)
class OpenExchange:
    """The exchange that is going on; `collecting` is from whom a vector is being fetched."""

    exchange: Exchange
    deadline: float
    answers: dict[int, Vector | int | None] = field(default_factory=dict)
    collecting: set[int] = field(default_factory=set)


@dataclass(frozen=True, eq=False)
class RoundResult:
    """The last finished round; its `members` are told of it until `deadline`.

    Members: all peers with a known model; after the last round those with the right model only.
    """

    t: int
    draw: int
    members: frozenset[int]
    owners: Mapping[int, str]
    assignment: ClusterAssignment
    attempts: Sequence[Attempt]
    deadline: float


class Decisions:
    """The decisions of the coordinator of `plan`; `is_barred`: a peer is left out for offences.

    Attributes:
        clients: by index, the peers that have reported. present: the present ones of them.
        owners: the peer id of each index that took part.
        waited_for: present peers that owe an answer, or have not closed the last round yet.
        version, models: the models that peers may fetch.
    """

    def __init__(
        self, plan: Plan, *, is_barred: Callable[[int], bool] = lambda _index: False
    ) -> None:
        self.plan = plan
        self._is_barred = is_barred
        self.method: Method | None = None
        self.clients: dict[int, Client] = {}
        self._samples: dict[int, int] = {}
        self.present: set[int] = set()
        self.owners: dict[int, str] = {}
        self.waited_for: set[int] = set()
        self.opened: OpenExchange | None = None
        self.closing: RoundResult | None = None
        self.version = 0
        self.models: Mapping[int, Vector | None] = {}
        self._overdue: set[str] = set()
        self._tried: set[str] = set()

    @property
    def finished(self) -> int:
        """The last finished round."""
        return 0 if self.closing is None else self.closing.t

    # Who is there.

    def report(self, index: int, client: Client) -> None:
        """Note a peer's report."""
        self.clients[index] = client
        self._samples[index] = client.samples
        self._reckon(index)

    def arrive(self, index: int) -> None:
        """A peer that has reported is there."""
        self.present.add(index)
        self._reckon(index)

    def depart(self, index: int) -> None:
        """A peer is gone."""
        self.present.discard(index)
        self._reckon(index)

    def set_present(self, indices: Iterable[int]) -> None:
        """Say who of those who have reported are there."""
        self.present = {*indices}
        self._reckon_all()

    def is_overdue(self, index: int) -> bool:
        """Tell whether a peer is not waited for, as it has let a deadline pass."""
        return self.clients[index].peer in self._overdue

    def wait_again_for(self, index: int) -> None:
        """Note that a peer is no longer overdue."""
        self._overdue.discard(self.clients[index].peer)
        self._reckon(index)

    def is_placed(self, index: int) -> bool:
        """Tell whether it is known which model a peer trains."""
        return self.method is not None and self.method.settled(index)

    def is_left_unplaced(self, index: int) -> bool:
        """Tell whether paced rounds have gone on without a peer before its model was known."""
        if not self.plan.pace or index not in self.clients or self._is_barred(index):
            return False
        return self.is_overdue(index) and not self.is_placed(index)

    # What peers are to do.

    def task_of(self, index: int) -> Task | None:
        """Return what a peer is to do now."""
        closing, opened = self.closing, self.opened
        if closing is not None and self._is_unclosed(index):
            place = closing.assignment.places[index]
            return Task(
                work=Work.CLOSE, round=closing.t, version=closing.t, model=place, draw=closing.draw
            )
        if (
            opened is None
            or not self._is_asked(index)
            or index in opened.answers
            or index in opened.collecting
        ):
            return None
        return opened.exchange.tasks.get(index)

    def expects(self, index: int, done: Task | None) -> bool:
        """Tell whether `done` is what a peer is to do, and its answer is waited for."""
        task = self.task_of(index)
        return task is not None and task.work is not Work.CLOSE and task == done

    def answer(self, opened: OpenExchange, index: int, answer: Vector | int | None) -> None:
        """Take in a peer's answer to an exchange, which may be over by now."""
        opened.answers[index] = answer
        if index in self.clients:
            self._overdue.discard(self.clients[index].peer)
        self._reckon(index)

    # Rounds.

    def begin_round(self) -> Round:
        """Return the next round of the method, with those who are there."""
        assert self.method is not None
        present, t = sorted(self.present), self.finished + 1
        self._own(present)
        taking_part = fedavg.participants(present, self.plan.central.fraction, self.plan.seed, t)
        if self.plan.pace and t > self.plan.rounds:  # a newcomer's first round finds its cluster
            newcomers = [index for index in present if not self.clients[index].finished]
            taking_part = sorted({*taking_part, *newcomers})
        return self.method.round(t, present, taking_part, self._weights())

    def publish(self) -> bool:
        """Let peers fetch the models of now. Returns whether those are others than before."""
        assert self.method is not None
        models = self.method.models()
        if self.version == self.method.version and models.keys() == self.models.keys():
            return False
        self.version, self.models = self.method.version, models
        self._reckon_all()
        return True

    def open(self, exchange: Exchange, now: float) -> OpenExchange:
        """Ask peers for what a round wants next."""
        self.opened = OpenExchange(exchange, now + self.plan.network.round_timeout)
        if sum(not self.is_overdue(index) for index in self.present) < 2:
            self._overdue.clear()  # or a single peer would run the rounds alone
        self._reckon_all()
        return self.opened

    def exchange_is_over(self, now: float) -> bool:
        """Tell whether the exchange that is going on need not go on."""
        opened = self.opened
        assert opened is not None
        if self.waited_for:
            asked = len(opened.exchange.tasks)
            quorum = max(min(2, asked), math.ceil(self.plan.central.quorum * asked))
            return now >= opened.deadline and len(opened.answers) >= quorum
        return bool(opened.answers) or not any(map(self._is_asked, self.present))

    def close(self) -> tuple[Answers, list[int]]:
        """End the exchange; return its answers, and who is overdue from now on, by index."""
        opened, late = self.opened, sorted(self.waited_for)
        assert opened is not None
        self._overdue |= {self.clients[index].peer for index in late}
        self.opened = None
        self._reckon_all()
        return dict(sorted(opened.answers.items())), late

    def closing_of(
        self, assignment: ClusterAssignment, attempts: Sequence[Attempt], now: float
    ) -> RoundResult:
        """Return what peers are told of the round that the method has just finished."""
        assert self.method is not None
        method, last = self.method, self.plan.last
        members = frozenset(
            i
            for i in assignment.places
            if (method.version < last and not self.is_left_unplaced(i))
            or method.settled(i)
            or self.owners.get(i) in self._tried
        )
        return RoundResult(
            t=method.version,
            draw=method.draw,
            members=members,
            owners=dict(self.owners),
            assignment=assignment,
            attempts=attempts,
            deadline=now + self.plan.network.round_timeout,
        )

    def finish(self, outcome: Outcome, now: float) -> RoundResult:
        """Return what peers are to be told of a round that has ended so, once it is kept."""
        assert self.method is not None
        assignment = ClusterAssignment(dict(self.method.places), outcome.trained)
        return self.closing_of(assignment, outcome.attempts, now)

    def tell(self, closing: RoundResult) -> None:
        """Let peers know of a finished round."""
        self.closing = closing
        self._reckon_all()

    # After the last round.

    def last_round_is_closed(self, now: float) -> bool:
        """Tell whether those who are there have closed the last round, or were waited for long."""
        assert self.closing is not None
        return now >= self.closing.deadline or not any(map(self._is_unclosed, self.present))

    def newcomers(self) -> list[int]:
        """Return who has come, or returned, after the last round and has no model yet."""
        closing = self.closing
        assert closing is not None
        return sorted(
            i
            for i in self.present
            if self.clients[i].finished < closing.t
            and (i not in closing.members or closing.owners.get(i) != self.clients[i].peer)
        )

    def receive(self, new: Sequence[int]) -> Exchanges:
        """Return the exchanges that find out which models are those of newcomers."""
        assert self.method is not None
        self._own(new)
        return self.method.settle(self.plan.last, new)

    def received(self, new: Sequence[int]) -> Outcome:
        """Return the last round's outcome after newcomers were received."""
        assert self.closing is not None
        self._tried |= {self.clients[i].peer for i in new}
        trained = self.closing.assignment.trained
        return Outcome({i: model for i, model in trained.items() if i not in new})

    # Helpers.

    def _own(self, present: Sequence[int]) -> None:
        """Let the indices of those who are there be theirs: one that another peer had is new."""
        assert self.method is not None
        for index in present:
            peer = self.clients[index].peer
            if self.owners.setdefault(index, peer) != peer:
                self.method.places.pop(index, None)
                self.owners[index] = peer

    def _weights(self) -> Weights:
        if self.plan.matching.weighting == "uniform":
            return None
        return self._samples  # not a copy: the report of a training says on how many it was

    def _is_asked(self, index: int) -> bool:
        """Tell whether the peer that reports under an index is one of those that were asked."""
        return (
            self.opened is not None
            and index in self.opened.exchange.tasks
            and self.owners.get(index) == self.clients[index].peer
            and not self._is_barred(index)
        )

    def _is_unclosed(self, index: int) -> bool:
        """Tell whether a peer is to close the last round, and can: its models are still here."""
        closing, client = self.closing, self.clients[index]
        return (
            closing is not None
            and client.finished < closing.t == self.version
            and closing.owners.get(index) == client.peer
            and index in closing.members
        )

    def _owes(self, index: int) -> bool:
        if self.opened is None or index not in self.present or self.is_overdue(index):
            return False
        unanswered = index not in self.opened.answers and self._is_asked(index)
        return unanswered or self._is_unclosed(index)

    def _reckon(self, index: int) -> None:
        if self._owes(index):
            self.waited_for.add(index)
        else:
            self.waited_for.discard(index)

    def _reckon_all(self) -> None:
        self.waited_for = {index for index in self.present if self._owes(index)}
