"""The server of CFL: average the updates in each cluster, and split it where they disagree.

F. Sattler, K.-R. Müller, W. Samek, "Clustered federated learning: model-agnostic distributed
multitask optimization under privacy constraints", 2019, algorithm 3. Every round the members of a
cluster c send d_i = SGD(theta_c, D_i) - theta_c, and theta_c moves by their mean. Where the mean
has become small but the d_i have not, c is cut in two by the cosines of the d_i, if the cut is
sound. `split` decides that.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

import numpy as np

from bootstrap.methods import fedavg
from bootstrap.methods.cfl import split
from bootstrap.methods.cfl.split import Members, SplitEvidence
from bootstrap.methods.cfl.tree import ROOT, Halves, ParameterTree
from peer.learning.learner import Vector
from peer.plan import CflPlan, DefencePlan
from peer.plan.tables.protection import UNDEFENDED

_STILL_LEARNS = "the common model still learns"


@dataclass(frozen=True, kw_only=True)
class Attempt:
    """The attempt to split one cluster in one round.

    Attributes:
        t, node, members: the round, the cluster's node in the tree, the peers with an update.
        mean_norm, max_norm: norms of the mean update and of the largest update; largest: the
            largest mean_norm of this cluster so far.
        eps1, eps2: their thresholds.
        evidence: of the cut; None when none was sought.
        agreeing: number of agreeing sound cuts in a row, up to this one.
        children: the nodes that it was split into; None without a split: `why_not` says why.
    """

    t: int
    node: int
    members: Members
    mean_norm: float
    max_norm: float
    largest: float
    eps1: float
    eps2: float
    evidence: SplitEvidence | None
    agreeing: int
    children: tuple[int, int] | None
    why_not: str | None

    def to_json(self) -> dict[str, Any]:
        """Return a line of the metrics, evidence spread out; null is what is not finite."""
        line = asdict(self)
        line |= line.pop("evidence") or {}
        return {name: _finite(value) for name, value in line.items()}


class ClusteredServer:
    """The server's side of CFL. Pure: updates in, models and diagnostics out.

    A peer that is new, or missed a split of its cluster, is first routed to a leaf (`tree.route`)
    by its updates from the model of its node. Then a round is one call of `step`. `tree` is the
    whole state.
    """

    def __init__(
        self,
        settings: CflPlan,
        tree: ParameterTree,
        true_clusters: Sequence[int] | None = None,
        *,
        defence: DefencePlan = UNDEFENDED,
        rounds: int = 0,
    ) -> None:
        """Go on from `tree`. `true_clusters`, by peer, serve the diagnostics alone.

        `defence` replaces the mean update of a cluster. With one, members whose updates resemble
        nobody's have no vote in a cut: their noise would be the best half. `rounds` are those until
        the first usable model; without them, no split waits for the common model to learn.
        """
        self.settings = settings
        self.tree = tree
        self._true_clusters = true_clusters
        self._defence = defence
        self._deadline = split.deadline(settings, rounds)

    def step(
        self, t: int, updates: Mapping[int, Vector], weights: Mapping[int, float] | None = None
    ) -> list[Attempt]:
        """Average the updates of round t in each cluster, and split those that are due.

        `updates` are d_i [e] of peers at leaves, from the models of these leaves; `weights` are
        their numbers of samples, for a weighted mean. A cluster without updates keeps its model.
        Returns an attempt for every other cluster. Raises KeyError for a peer that was not
        admitted, ValueError for one that is not at a leaf.
        """
        groups: dict[int, dict[int, Vector]] = {}
        for i in sorted(updates):
            if not self.tree.at_leaf(i):
                raise ValueError(f"peer {i} has not been routed to a leaf")
            groups.setdefault(self.tree.places[i], {})[i] = updates[i]
        return [self._advance(v, t, groups[v], weights) for v in sorted(groups)]

    def _advance(
        self, v: int, t: int, updates: Mapping[int, Vector], weights: Mapping[int, float] | None
    ) -> Attempt:
        """Move cluster v, or split it and move its halves."""
        node = self.tree.nodes[v]
        mean = fedavg.aggregate(_nothing(updates), updates, weights)
        # [choice] a cut is judged by the updates as they came, and by their mean: what Krum makes
        # of them never is small.
        attempt = self._judge(v, t, updates, mean)
        if attempt.children is None or attempt.evidence is None:
            enabled = self._defence.enabled
            node.update = node.update + (self._pooled(updates, weights) if enabled else mean)
            return attempt
        found = attempt.evidence
        halves = [
            {i: updates[i] for i in sorted((*half, *astray))}
            for half, astray in zip(found.halves, found.outliers, strict=True)
        ]
        # [choice] this round's updates are not lost: each half starts with those of its own.
        for child, half in zip(self.tree.split(v, t, halves), halves, strict=True):
            self.tree.nodes[child].update = node.update + self._pooled(half, weights)
            # The paper's thresholds follow a cluster's own updates. [choice] Under `contrast` a
            # half inherits the largest norm: it begins near a stationary point, where its mean
            # update is seldom as large as one of the first rounds.
            if self.settings.rule == "paper":
                own_mean = fedavg.aggregate(_nothing(half), half, weights)
                self.tree.nodes[child].largest = _norm(own_mean[: self.tree.trainable])
        return attempt

    def _pooled(self, updates: Mapping[int, Vector], weights: Mapping[int, float] | None) -> Vector:
        """Return what the defence makes of updates, [e]; their mean without one."""
        return fedavg.aggregate(_nothing(updates), updates, weights, self._defence)

    def _judge(self, v: int, t: int, updates: Mapping[int, Vector], mean: Vector) -> Attempt:
        """Return what is to be said of splitting cluster v, and remember what was found."""
        node, members = self.tree.nodes[v], tuple(updates)
        trained = [update[: self.tree.trainable] for update in updates.values()]
        trained_mean = mean[: self.tree.trainable]
        mean_norm, max_norm = _norm(trained_mean), max(map(_norm, trained))
        node.largest = max(node.largest, mean_norm)
        eps1, eps2 = split.thresholds(self.settings, node.largest, max_norm)
        may_wait = v == ROOT and t <= self._deadline
        waits = may_wait and split.still_learns(node, trained_mean, trained)
        node.last_mean = trained_mean if may_wait else None
        evidence: SplitEvidence | None = None
        why_not: str | None = _STILL_LEARNS
        agreeing = self.settings.patience
        if node.postponed is None:
            why_not = split.why_not_examine(members, mean_norm, max_norm, eps1, eps2)
            if why_not is None:
                evidence = self._cut(members, trained)
                faded = self.tree.nodes[ROOT].postponed is not None
                why_not = split.why_not_split(self.settings, evidence, faded=faded)
            sound = evidence.halves if evidence and not why_not else None
            agreeing = split.confirm(node, sound, self.settings)
            if sound and self.settings.rule == "contrast" and agreeing < self.settings.patience:
                why_not = "the cut awaits confirmation"
            elif sound and waits:
                node.postponed = frozenset(sound[0]), frozenset(sound[1])
                node.proposals = []
                why_not = _STILL_LEARNS
        elif not waits:
            # [choice] the cut is not judged again: its contrast fades as the model learns.
            if any(half.isdisjoint(members) for half in node.postponed):
                agreeing, why_not = 0, "a half of the postponed cut is absent"
                node.postponed = None
            else:
                evidence, why_not = self._cut(members, trained, node.postponed), None
        count = len(self.tree.nodes)
        return Attempt(
            t=t, node=v, members=members, mean_norm=mean_norm, max_norm=max_norm,
            largest=node.largest, eps1=eps1, eps2=eps2, evidence=evidence, agreeing=agreeing,
            children=None if why_not else (count, count + 1), why_not=why_not,
        )  # fmt: skip

    def _cut(
        self, members: Members, trained: Sequence[Vector], given: Halves | None = None
    ) -> SplitEvidence:
        return split.best_cut(
            self.settings, members, trained, self._true_clusters,
            defended=self._defence.enabled, given=given,
        )  # fmt: skip


def _nothing(updates: Mapping[int, Vector]) -> Vector:
    return np.zeros_like(next(iter(updates.values())))


def _norm(vector: Vector) -> float:
    return float(np.linalg.norm(vector.astype(np.float64)))


def _finite(value: Any) -> Any:
    """Return a value that JSON can hold."""
    if isinstance(value, tuple):
        return [_finite(item) for item in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value
