"""The rounds of a coordinator as generators of exchanges with peers, without any transport.

A round is a generator. It yields an `Exchange`: tasks for some peers. It receives their answers:
for `Work.TRAIN` the vector that arrived, for `Work.DRAW` and `Work.CHOOSE` the number of a model,
None for an unusable answer; peers without an answer are absent. It returns the `Outcome`, or None
when nobody answered and nothing changed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from bootstrap.methods import ifca
from bootstrap.methods.cfl.server import Attempt, ClusteredServer
from bootstrap.methods.cfl.tree import ParameterTree
from bootstrap.methods.rounding import RoundedModels
from peer.learning.learner import Vector
from peer.network.wire.fields import Task, Work
from peer.plan import Plan
from peer.rounds.coordinated_task import idle

log = logging.getLogger(__name__)

Answers = Mapping[int, Vector | int | None]
Weights = Mapping[int, float] | None


@dataclass(frozen=True)
class Exchange:
    """Tasks by peer, all of the same work."""

    work: Work
    tasks: Mapping[int, Task]


@dataclass(frozen=True)
class Outcome:
    """How a round ended.

    `trained`: by peer, the model that it trained (cfl: its node). `attempts`: to split clusters.
    """

    trained: Mapping[int, int]
    attempts: Sequence[Attempt] = field(default=())


Answering = Callable[[Exchange], Answers]
Exchanges = Generator[Exchange, Answers, None]
Round = Generator[Exchange, Answers, Outcome | None]


class Method(Protocol):
    """A central method between two rounds.

    Attributes:
        version: the last finished round, whose models these are.
        draw: of the initial models, where those count.
        rounded: what rounds the models' changes, and knows the last ones.
    """

    version: int
    draw: int
    rounded: RoundedModels

    @property
    def places(self) -> dict[int, int]:
        """The number of each known peer's model."""
        ...

    def models(self) -> dict[int, Vector | None]:
        """Return what peers get by number: of cfl u_v, else a model; None for an initial one."""
        ...

    def settled(self, peer: int) -> bool:
        """Tell whether `peer` has the model that it trains."""
        ...

    def round(
        self, t: int, present: Sequence[int], taking_part: Sequence[int], weights: Weights
    ) -> Round:
        """Run round t with those who are `present`, of whom those `taking_part` train."""
        ...

    def settle(self, t: int, peers: Sequence[int]) -> Exchanges:
        """Find out which models are those of `peers`, by what they do in round t."""
        ...


class ModelRounds:
    """FedAvg and IFCA: one model, or c of which every peer trains the best on its data.

    A model is None until somebody has trained it: peers know the initial ones, the coordinator
    does not. Their first `trainable` values are weights; all if that is not given.
    """

    def __init__(self, plan: Plan, trainable: int | None = None) -> None:
        self._plan = plan
        self.rounded = RoundedModels(plan, trainable)
        self.c = plan.c
        self.version = self.draw = 0
        self.places: dict[int, int] = {}
        self.own: list[Vector | None] = [None] * self.c
        self._drawn = self.c == 1

    def models(self) -> dict[int, Vector | None]:
        """Return the models by number."""
        return dict(enumerate(self.own))

    def settled(self, peer: int) -> bool:
        """Tell whether `peer` has chosen a model."""
        return peer in self.places

    def restore(
        self, version: int, draw: int, places: Mapping[int, int], models: Sequence[Vector | None]
    ) -> None:
        """Go on after round `version`."""
        self.version, self.draw, self._drawn = version, draw, True
        self.places, self.own = dict(places), list(models)

    def round(
        self, t: int, present: Sequence[int], taking_part: Sequence[int], weights: Weights
    ) -> Round:
        """Let those who take part choose and train, and all who are there choose anew."""
        if not self._drawn:
            yield from self.draw_models(present)
        # In round 1 all have chosen by the initial models, but for who has just come.
        yield from self.settle(t, [i for i in taking_part if t > 1 or not self.settled(i)])
        trained = {i: self.places[i] for i in taking_part if self.settled(i)}
        answers = yield _exchange(Work.TRAIN, t, self.version, trained, self.draw)
        if not answers:
            return None
        moved = ifca.aggregate(
            self.own, _vectors(answers), self.places, weights, self._plan.defence
        )
        self.own = [
            new if old is None or new is None else self.rounded.moved(t, j, old, new)
            for j, (old, new) in enumerate(zip(self.own, moved, strict=True))
        ]
        self.version = t
        yield from self.settle(t, present)
        return Outcome({i: trained[i] for i in answers})

    def settle(self, t: int, peers: Sequence[int]) -> Exchanges:
        """Let `peers` choose the model of the least loss on their training data."""
        if self.c == 1:
            self.places |= dict.fromkeys(peers, 0)
        elif peers:
            answers = yield _exchange(Work.CHOOSE, t, self.version, dict.fromkeys(peers), self.draw)
            self.places |= _choices(answers)

    def draw_models(self, peers: Sequence[int]) -> Exchanges:
        """Draw c models until each is the best for one of `peers`.

        [choice] All c are drawn again, not only idle ones. If every draw has idle ones, the first
        with the fewest counts. All peers are asked, however few take part in a round.
        """
        fewest, draws = self.c, 0
        for draw in range(self._plan.central.redraws + 1):
            draws += 1
            answers = yield _exchange(Work.DRAW, 1, self.version, dict.fromkeys(peers), draw)
            identities = _choices(answers)
            if (count := len(idle(identities.values(), self.c))) < fewest:
                fewest, self.draw, self.places, self._drawn = count, draw, identities, True
            if not fewest or not answers:
                break
        if self._drawn and fewest:
            log.warning(
                "ifca: in %d draws of %d initial models, %d at least were nobody's best: "
                "c may be too large", draws, self.c, fewest,
            )  # fmt: skip


class ClusterRounds:
    """CFL: clusters that are split where their members' updates disagree, and the tree of them."""

    def __init__(self, plan: Plan, tree: ParameterTree, version: int = 0) -> None:
        clusters = [plan.cluster_of(i) for i in range(plan.places)]
        self.server = ClusteredServer(
            plan.cfl, tree, clusters, defence=plan.defence, rounds=plan.rounds
        )
        self.version, self.draw = version, 0
        self.rounded = RoundedModels(plan, tree.trainable)

    @property
    def places(self) -> dict[int, int]:
        """The node of each known peer."""
        return self.server.tree.places

    def models(self) -> dict[int, Vector | None]:
        """Return u_v of every node v."""
        return {v: node.update for v, node in enumerate(self.server.tree.nodes)}

    def settled(self, peer: int) -> bool:
        """Tell whether `peer` is in a cluster."""
        return peer in self.places and self.server.tree.at_leaf(peer)

    def round(
        self, t: int, present: Sequence[int], taking_part: Sequence[int], weights: Weights
    ) -> Round:
        """Bring those who take part to leaves, average their updates there, and split."""
        for i in present:
            self.server.tree.admit(i)
        heard = yield from self.route(t, taking_part)
        leaves = {i: self.places[i] for i in taking_part if self.settled(i)}
        answers = yield _exchange(Work.TRAIN, t, self.version, leaves)
        heard |= answers.keys()
        if not heard:
            return None
        nodes = self.server.tree.nodes
        before = {v: node.update for v, node in enumerate(nodes)}
        attempts = self.server.step(t, _vectors(answers), weights)
        # The halves of a split have moved from the model of their cluster, which its peers have.
        for attempt in attempts:
            before |= dict.fromkeys(attempt.children or (), before[attempt.node])
        for v, update in before.items():
            nodes[v].update = self.rounded.moved(t, v, update, nodes[v].update)
        self.version = t
        return Outcome({i: self.places[i] for i in sorted(heard)}, attempts)

    def settle(self, t: int, peers: Sequence[int]) -> Exchanges:
        """Bring `peers` to leaves, each by its updates."""
        for i in peers:
            self.server.tree.admit(i)
        yield from self.route(t, peers)

    def route(self, t: int, peers: Iterable[int]) -> Generator[Exchange, Answers, set[int]]:
        """Bring `peers` to leaves by their updates of round t; return who answered.

        One whose update does not arrive stays where it is.
        """
        heard: set[int] = set()
        waiting = list(peers)
        while waiting := [i for i in waiting if not self.settled(i)]:
            nodes = {i: self.places[i] for i in waiting}
            answers = yield _exchange(Work.TRAIN, t, self.version, nodes)
            heard |= answers.keys()
            updates = _vectors(answers)
            for i, update in updates.items():
                self.server.tree.route(i, update)
            waiting = list(updates)
        return heard


def new_method(plan: Plan, size: int, trainable: int) -> Method:
    """Return the plan's method before its first round, for models of so many values."""
    if not plan.traits.sends_updates:
        return ModelRounds(plan, trainable)
    return ClusterRounds(plan, ParameterTree.planted(size, trainable))


def advance(
    exchanges: Round | Exchanges, answers: Answers | None
) -> tuple[Exchange | None, Outcome | None]:
    """Return the next exchange, or None and how the round ended; `answers` are to the last one."""
    try:
        return (next(exchanges) if answers is None else exchanges.send(answers)), None
    except StopIteration as end:
        return None, end.value


def drive(exchanges: Round | Exchanges, answer: Answering) -> Outcome | None:
    """Run exchanges to their end where nothing is lost on the way, and return how they ended."""
    exchange, outcome = advance(exchanges, None)
    while exchange is not None:
        exchange, outcome = advance(exchanges, answer(exchange))
    return outcome


def _exchange(
    work: Work, t: int, version: int, models: Mapping[int, int | None], draw: int = 0
) -> Exchange:
    return Exchange(
        work,
        {
            i: Task(work=work, round=t, version=version, model=model, draw=draw)
            for i, model in models.items()
        },
    )


def _vectors(answers: Answers) -> dict[int, Vector]:
    return {i: answer for i, answer in answers.items() if not isinstance(answer, int | None)}


def _choices(answers: Answers) -> dict[int, int]:
    return {i: answer for i, answer in answers.items() if isinstance(answer, int)}
