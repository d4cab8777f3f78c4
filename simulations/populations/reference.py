"""The reference population: all n peers of a plan in one process, one after another.

It follows the rules and draws of live peers in lockstep, without losses: network runs are compared
with it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from peer.base.sources import Sources
from peer.data.dataset.dataset import Dataset
from peer.learning.blend.access import summary_of
from peer.learning.from_samples import Site
from peer.learning.idle import tensors_for_file
from peer.learning.kinds.kind import kind_of
from peer.learning.learner import Learner, LocalState, Scores, Vector, enter_round
from peer.learning.training.budget import spent_by
from peer.learning.watching import learning_of
from peer.matching.abilities import runs_algorithm
from peer.matching.accounts import Account
from peer.matching.base import PulledModels
from peer.matching.graphs import RoundGraphs
from peer.metrics.learning import Learning
from peer.network.wire.changes import Packed
from peer.network.wire.named_arrays import Arrays, size_of
from peer.network.wire.quantisation import Rounded
from peer.plan import Plan
from peer.rounds.addends import Mean, Of
from peer.rounds.blending import BLENDING
from peer.rounds.local_work import LocalWork
from peer.rounds.program import (
    AddUp,
    Compare,
    Confer,
    Consult,
    Program,
    Publish,
    Pull,
    Receive,
    Train,
)
from peer.rounds.rules import Divergence
from peer.storage.checkpoint import PeerState
from simulations.populations.lockstep import Lockstep, Row, Saved
from simulations.populations.race import hold_race, notes_of_recipe
from simulations.populations.snapshots import Rules, SimulatedSnapshot
from simulations.populations.sums import among, renew_sums

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat


def make_learners(
    plan: Plan,
    *,
    threat: Threat | None = None,
    device: str = "cpu",
    sources: Sources | None = None,
    dataset: Dataset | None = None,
) -> list[Learner]:
    """Return every peer's learner.

    `threat` may poison the data of some. `sources` and `dataset` are as in `prepare`. Raises
    UserError.
    """
    poisons = {} if threat is None else threat.poisons(plan)
    sites = [
        Site(plan, i, dealt=True, device=device, poison=poisons.get(i), dataset=dataset)
        for i in range(plan.n)
    ]
    return kind_of(sources or Sources()).learners(sites)


class ReferencePopulation(Lockstep):
    """Every peer with a learner of its own.

    Learners that are given are this population's alone: they may have a state, as what is spent of
    epsilon.
    """

    def __init__(
        self,
        plan: Plan,
        method: str,
        *,
        learners: Sequence[Learner] | None = None,
        threat: Threat | None = None,
        trained_by: Callable[[int], Vector | None] = lambda _: None,
        graphs: RoundGraphs | None = None,
    ) -> None:
        """Build the peers, and their learners unless given.

        `threat` says who attacks, and how; learners that are given have its poisoned data already.
        `trained_by` returns a peer's first training [e] of a round, if an engine has done it.
        On `graphs`, rows also have the `weights` that a peer has applied. Raises UserError for a
        method, model or data that cannot be used.
        """
        super().__init__(plan, method, graphs)
        self._is_on_graphs = graphs is not None
        self.threat, self._trained_by = threat, trained_by
        self.learners = make_learners(plan, threat=threat) if learners is None else learners
        if len(self.learners) != plan.n:
            raise ValueError(f"{len(self.learners)} learners for {plan.n} peers")
        self.manifest, self.initial = self.learners[0].manifest, self.learners[0].initial()
        self.peers = [
            LocalWork(plan, i, self.matchers[i], self.learners[i], finisher=BLENDING)
            for i in range(plan.n)
        ]
        self._rules = Rules.of(plan, self.manifest, self.initial, self.evidence, method)
        self._honest: list[SimulatedSnapshot] = []
        self._sent: list[SimulatedSnapshot] = []
        self._rounded: dict[int, Rounded | None] = {}
        self._packed: dict[int, Packed] = {}
        self._changes: dict[int, dict[int, int]] = {}  # bytes by receiver and sender
        self._messages: dict[int, dict[int, Arrays]] = {}  # an algorithm's, by sender and receiver

    @property
    def models(self) -> list[Vector]:
        """w_i^t of every peer, each [e]."""
        return [peer.state.model for peer in self.peers]

    @property
    def exported(self) -> list[Vector]:
        """The model [e] that each peer evaluates and exports."""
        return [peer.state.exported for peer in self.peers]

    @property
    def present(self) -> list[LocalWork]:
        """The peers that take part in the round."""
        return [peer for peer in self.peers if peer.index not in self.absent]

    def tensors(self, i: int, model: Vector) -> LocalState:
        """Return all tensors of a `model` [e] of peer i by name."""
        return tensors_for_file(self.learners[i], model, with_state=self.plan.final.with_state)

    def saved(self) -> Saved:
        """Return what each peer would have in its checkpoint, and the bases of its partners."""
        states = [vars(peer.saved()) for peer in self.peers]
        return {"peers": states, "bases": [peer.bases.saved() for peer in self.peers]}

    def restore(self, t: int, saved: Saved) -> None:
        """Go on after round t."""
        self.t = t
        for peer, state, bases in zip(self.peers, saved["peers"], saved["bases"], strict=True):
            peer.restore(PeerState(**state))
            peer.bases.restore(bases)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        present = [peer.index for peer in self.present]
        hold_race(self.plan, among(self.learners), present)
        renew_sums(self.plan, self.t + 1, among(self.learners), self.threat)
        rows = super().step(evaluate=evaluate)
        for row, peer in zip(rows, self.present, strict=True):
            row["learning"] = self._learning_of(peer)
            row["notes"] |= notes_of_recipe(self.plan, self.t, among(self.learners), row["index"])
            if self._is_on_graphs:
                row["weights"] = self.peers[row["index"]].applied
        return rows

    def _learning_of(self, peer: LocalWork, /) -> Learning | None:
        return learning_of(peer.learner, self.plan, peer.state.exported, self.t)

    def _advance(self, programs: Sequence[Program], answers: Sequence[object]) -> list[Any]:
        return [*map(LocalWork.advance, self.present, programs, answers)]

    def _answer(self, requests: Sequence[Any]) -> Sequence[object] | None:
        answers: Sequence[object] | None = None
        match requests[0]:
            case Train():
                answers = [*map(self._train, self.present)]
            case Publish() if runs_algorithm(self.matchers[0]):
                self._messages = {peer.index: peer.messages() for peer in self.present}
            case Publish():
                self._publish()
                self._encode()
            case Confer():
                answers = [*map(self._confer, self.present, requests)]
            case Compare():
                answers = [*map(self._compare, self.present, requests)]
            case Pull():
                answers = [*map(self._pull, self.present, requests)]
                self._honest = self._sent = []
            case Receive():
                answers = [*map(self._receive, self.present, requests)]
            case AddUp(_, of):
                answers = [self._mean(of)] * self.plan.n
            case Consult():
                answers = self._consulted(requests, [*map(summary_of, self.learners)], self.threat)
        return answers

    def _mean(self, of: Of) -> Mean | None:
        from peer.masking.means import mean_of
        from peer.masking.requests import in_one_place

        parts = {peer.index: peer.part(of) for peer in self.peers}
        for i, sent in enumerate(self._sent):
            if sent is not self._honest[i]:
                parts[i] = parts[i]._replace(values=sent.model)
        self._honest = self._sent = []
        return in_one_place(mean_of(parts, tuple(parts)))

    def _train(self, peer: LocalWork) -> Divergence:
        training, self._rounded[peer.index] = peer.train(self.t, self._trained_by(peer.index))
        return training

    def _publish(self) -> None:
        """Make the snapshots: of attackers also those of what they send instead."""
        before, trained = self.models, [peer.state.own for peer in self.peers]
        self._honest = [
            SimulatedSnapshot(self._rules, before[i], trained[i], offers_model=peer.offers_model)
            for i, peer in enumerate(self.peers)
        ]
        self._sent = self._honest.copy()
        if self.threat is None:
            return
        for i, forged in self.threat.forge(self.plan, self.t, before, trained).items():
            if forged is not trained[i]:
                sent, self._rounded[i] = self.peers[i].as_sent(self.t, before[i], forged)
                feigned = self._honest[i] if self.threat.feign else None
                self._sent[i] = replace(self._honest[i], sent=sent, feigned=feigned)

    def _encode(self) -> None:
        """Do with this round's rounded models what live peers do, to count their bytes."""
        rounded = {i: own for i, own in self._rounded.items() if own is not None}
        self._rounded = {}
        if self.plan.sends_changes:
            self._packed = {i: self.peers[i].bases.publish(self.t, rounded[i]) for i in rounded}
            for i, packed in self._packed.items():
                self.peers[i].packed = packed if self._sent[i] is self._honest[i] else None
        else:
            self._quantised = {i: len(own.encoded()) for i, own in rounded.items()}

    def _sizes(self, receiver: int, /) -> dict[int, int]:
        return self._changes.get(receiver, self._quantised)

    def _confer(self, peer: LocalWork, request: Confer) -> dict[int, Account]:
        accounts = {j: told for j in request.peers if (told := self.peers[j].account)}
        self._conferred[peer.index] = sum(account.size for account in accounts.values())
        return accounts

    def _compare(self, peer: LocalWork, request: Compare) -> dict[int, float]:
        heard = {j: self._sent[j] for j in request.candidates}
        return self._honest[peer.index].similarities(heard, peer.learner, request.t)

    def _pull(self, peer: LocalWork, request: Pull) -> PulledModels:
        models = {j: w for j in request.neighbours if (w := self._sent[j].model) is not None}
        if self.plan.sends_changes:
            packed = {
                j: (self.peers[j].bases, own) for j, own in self._packed.items() if j in models
            }
            self._changes[peer.index] = peer.bases.simulated_pulls(request.t, packed)
        return peer.pulled(request.t, models, {j: self.learners[j].samples for j in models})

    def _receive(self, peer: LocalWork, request: Receive) -> dict[int, Arrays]:
        i = peer.index
        received = {j: self._messages[j][i] for j in request.senders if i in self._messages[j]}
        self._changes[i] = {j: size_of(message) for j, message in received.items()}
        return received

    def _evaluate(self) -> list[Scores]:
        for learner in self.learners:
            enter_round(learner, self.t)
        return [peer.learner.evaluate(peer.state.exported) for peer in self.present]

    def _epsilon(self, i: int) -> float | None:
        return spent_by(self.learners[i])
