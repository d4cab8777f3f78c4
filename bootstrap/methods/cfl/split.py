"""CFL's split: when a cluster is examined, where it is cut, and whether that cut is sound.

1. `why_not_examine`: the mean update must be below eps1, and some member's update above eps2.
2. `best_cut`: the `bipartition` that minimises alpha_cross_max, the largest cosine across it.
3. `why_not_split` judges that cut by one of two rules, and `confirm` counts the rounds that agree.
4. By default the first split is postponed while the common model `still_learns`, to a `deadline`.

`paper` is the papers' gate: gamma_max < sqrt((1 - alpha_cross_max) / 2). Its guarantee assumes that
gamma_max bounds every member's relative error. With too small a bound it splits a cluster of one
distribution, member by member; with one above 1 it never splits.

`contrast`, the default, is ours. A cut is sound when one half is coherent and the other partly
coherent, in several agreeing cuts in a row. A half of m members is coherent when its mean inner
cosine exceeds the mean cross cosine by contrast / sqrt(m), and by more than chance in a t test. The
rule assumes that members of one distribution differ by chance: the more members a half has, the
less its mean cosine exceeds the cross one. It never cuts off a single member, which has no inner
cosine. Large models can have small but certain contrasts: two halves that are *both* more alike
inside than across, with almost no chance of error, need no minimal contrast.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from bootstrap.methods.cfl import separation_theorem
from bootstrap.methods.cfl.bipartition import (
    Cut,
    Matrix,
    bipartition,
    contrast,
    cosines,
    estimate_gammas,
    gram,
    outliers,
    separation_gap,
)
from bootstrap.methods.cfl.tree import Halves, Node
from peer.learning.learner import Vector
from peer.plan import CflPlan

Members = tuple[int, ...]

SLOWED = 0.6
"""[choice] The share of its largest norm below which `contrast` takes a mean update for small."""
LEAST_ROUNDS_LEFT = 40
"""[choice] Rounds that a postponed split leaves to the clusters: a whole run of default length."""
AGREEMENT = math.sqrt(1 / 2)
"""[choice] The cosine at which the nearest other update explains half of a member's. Below it, most
of an update fits the member's own samples."""


@dataclass(frozen=True, kw_only=True)
class SplitEvidence:
    """What the optimal cut of a cluster looks like.

    Attributes:
        halves: the peers of each half. outliers: for each half, the peers that join it without a
            vote in the cut. cross_max: alpha_cross_max.
        gap: the separation gap g(alpha), where true clusters are known.
        gamma_max: the error bound, given or estimated. gate: whether it opens the papers' gate.
        within: mean cosine inside each half; across: between the halves.
        p: for each half, the chance of such a contrast.
    """

    halves: tuple[Members, Members]
    outliers: tuple[Members, Members] = ((), ())
    cross_max: float
    gap: float | None
    gamma_max: float
    gate: bool
    within: tuple[float, float]
    across: float
    p: tuple[float, float]


def thresholds(settings: CflPlan, largest: float, max_norm: float) -> tuple[float, float]:
    """Return eps1 and eps2, given the largest norm of a mean update seen, and of one now.

    The paper's eps1 is a tenth of that norm and its eps2 between eps1 and 10 eps1: [choice] 3 eps1.
    [choice] For the rule `contrast` 0.6 and 0.1: with a constant learning rate the mean update
    stays at 0.2 to 0.45 of its largest norm, and the cut is judged by more than these norms. And
    eps1 is at least 0.4 of the largest member's norm: updates of opposite clusters cancel from the
    first round, so that their mean has no large norm to fall from.
    """
    defaults = (0.1, 0.3) if settings.rule == "paper" else (SLOWED, 0.1)
    eps1 = defaults[0] if settings.eps1 is None else settings.eps1
    eps2 = defaults[1] if settings.eps2 is None else settings.eps2
    scale = largest if settings.scale == "relative" else 1.0
    cancelled = 0.4 * max_norm if settings.eps1 is None and settings.rule == "contrast" else 0.0
    return max(eps1 * scale, cancelled), eps2 * scale


def why_not_examine(
    members: Members, mean_norm: float, max_norm: float, eps1: float, eps2: float
) -> str | None:
    """Return why no cut is sought, by the norms of the mean and the largest update; else None."""
    if mean_norm >= eps1:
        return "the mean update is not small"
    if max_norm <= eps2:
        return "no member's update is large"
    if len(members) < 2:
        return "one member cannot be cut"
    return None


def best_cut(
    settings: CflPlan,
    members: Members,
    updates: Sequence[Vector],
    true_clusters: Sequence[int] | None,
    *,
    defended: bool,
    given: Halves | None = None,
) -> SplitEvidence:
    """Return the optimal cut of `members` and what their `updates`, each [e], say of it.

    `true_clusters`, by peer, serve the separation gap alone. `given` halves, each with one of the
    members at least, replace the optimal cut; a member of neither joins the one that it resembles.
    """
    alpha = cosines(gram(updates))
    # [choice] in a defended cluster outliers have no vote: the papers' optimal cut would part
    # one of them from all others, round after round.
    if given is None:
        astray = outliers(alpha, len(updates[0])) if defended else []
    else:
        voters = given[0] | given[1]
        astray = [place for place, peer in enumerate(members) if peer not in voters]
    heard = [place for place in range(len(members)) if place not in astray]
    among = alpha[np.ix_(heard, heard)]
    if given is None:
        cut = bipartition(among)
    else:
        cut = _cut_into(given, [members[place] for place in heard], among)
    found = contrast(among, cut)
    gamma_max = settings.gamma
    if gamma_max is None:
        gamma_max = float(estimate_gammas(among).max())
    gap = None
    if true_clusters is not None:
        gap = separation_gap(among, cut, [true_clusters[members[k]] for k in heard])
    halves = [[heard[k] for k in half] for half in (cut.first, cut.second)]
    along: tuple[list[int], list[int]] = ([], [])
    for place in astray:
        likeness = [float(alpha[place, half].mean()) for half in halves]
        along[int(likeness[1] > likeness[0])].append(place)
    first, second, *lost = (tuple(members[k] for k in part) for part in (*halves, *along))
    return SplitEvidence(
        halves=(first, second), outliers=(lost[0], lost[1]), cross_max=cut.cross_max, gap=gap,
        gamma_max=gamma_max, gate=separation_theorem.gate(cut.cross_max, gamma_max),
        within=found.within, across=found.across, p=found.p,
    )  # fmt: skip


def _cut_into(halves: Halves, peers: Sequence[int], alpha: Matrix) -> Cut:
    """Return the cut of `peers`, whose cosines are `alpha`, that `halves` make."""
    first = tuple(place for place, peer in enumerate(peers) if peer in halves[0])
    second = tuple(place for place, peer in enumerate(peers) if peer in halves[1])
    return Cut(first, second, float(alpha[np.ix_(first, second)].max()))


def why_not_split(settings: CflPlan, evidence: SplitEvidence, *, faded: bool = False) -> str | None:
    """Return why the plan's rule does not hold a cut for sound; None when it does.

    `faded`: the cluster comes from a postponed split, so its model has long been trained.
    """
    if settings.rule == "paper":
        return None if evidence.gate else "the gate is shut: gamma_max is too large for this cut"
    sizes = [len(half) for half in evidence.halves]
    if min(sizes) < settings.min_half:
        return "a half is too small"
    # [choice] both halves: members whose updates are less noisy than the others' are more alike,
    # with each other and with everybody, but what they leave behind is then less alike than that.
    if max(evidence.p) < settings.level_both:
        return None
    # [choice] mean cosines: they tell a right cut from a peel. Both halves are asked, for a few
    # noisy members, unlike everybody, are no more like each other. But one coherent half will do,
    # and of the other a quarter of it: while that still holds several clusters, its mean shows
    # little.
    strength = [
        math.sqrt(size) * (within - evidence.across)
        for size, within in zip(sizes, evidence.within, strict=True)
    ]
    if min(strength) < settings.contrast / 4:
        return "a half is hardly more alike inside than across"
    # [choice] waiting makes contrasts smaller, but no less certain, and must not cost a split.
    if faded and min(evidence.p) < settings.level_both:
        return None
    coherent = (
        own >= settings.contrast and p < settings.level
        for own, p in zip(strength, evidence.p, strict=True)
    )
    return None if any(coherent) else "neither half is coherent"


def confirm(node: Node, halves: tuple[Members, Members] | None, settings: CflPlan) -> int:
    """Note a sound cut, or none in a round; return the number of agreeing sound cuts in a row.

    [choice] Agreeing cuts may differ: between three or more clusters several are right, and they
    take turns. Two cuts divide their common members into at most four groups; a group smaller than
    `min_half` shows a member on the wrong side.
    """
    if halves is None:
        node.proposals = []
        return 0
    cut = (frozenset(halves[0]), frozenset(halves[1]))
    agreeing = 1
    for before in reversed(node.proposals):
        groups = [len(a & b) for a in before for b in cut if a & b]
        if len(groups) < 2 or min(groups) < settings.min_half:
            break
        agreeing += 1
    proposals = [*node.proposals, cut]
    node.proposals = proposals[max(0, len(proposals) + 1 - settings.patience) :]
    return agreeing


def deadline(settings: CflPlan, rounds: int) -> int:
    """Return the last round in which the first split may be postponed; 0 for none.

    `rounds` are those until the first usable model. [choice] The clusters keep a quarter of them at
    least, for a model can drift on for ever. A plan that gives eps1 has said itself when to split.
    """
    if settings.rule == "paper" or settings.eps1 is not None:
        return 0
    return max(0, rounds - max(LEAST_ROUNDS_LEFT, rounds // 4))


def still_learns(node: Node, mean: Vector, updates: Sequence[Vector]) -> bool:
    """Tell whether a cluster gains by staying whole, by its members' `updates` and their `mean`,
    each [trainable].

    [choice] The cosines can show the clusters long before one model has learned the features that
    all of them need, and a half has only its own samples to learn these from.
    """
    # Around a stationary point, successive updates undo each other.
    if node.last_mean is None or gram([node.last_mean, mean])[0, 1] <= 0:
        return False
    products = gram(updates)
    # A falling rate must leave the halves the strength to part: some member still moves half as far
    # as the model did at its fastest.
    if math.sqrt(products.diagonal().max()) < node.largest / 2:
        return False
    if np.linalg.norm(mean) >= SLOWED * node.largest:
        return True
    # Members that agree with their like are short of rounds, and not of samples.
    alpha = cosines(products)
    np.fill_diagonal(alpha, -1)
    return bool(np.median(alpha.max(axis=1)) < AGREEMENT)
