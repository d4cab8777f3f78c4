"""The weights of a blend: stacking on the simplex, with the other peers' errors as a prior.

The weights a minimise the squared error a' G a on the validation rows, where G comes from a
`peer.learning.blend.summary` (L. Breiman, "Stacked regressions", 1996).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from statistics import NormalDist
from typing import NamedTuple

import numpy as np

from peer.learning.blend.candidates import CANDIDATES, FROM_SUMS, INITIAL, NETWORK, OF_GROUPS
from peer.learning.blend.summary import ErrorSummary, Matrix
from peer.plan.tables.common import LEAST_SHARED

BORROWED = 300
"""[choice] The pooled summary counts as so many rows of one's own, if it is of as many."""
RIDGE = 0.02
"""[choice] Pull towards the mean of the default candidates, as a share of the least error. It
decides where the candidates hardly differ yet, because the model learns late."""
TAILORED_RIDGE = 0.2
"""[choice] The same for a user's module, towards equal weights of all that come of the federation.
Candidates are measured halfway, which underrates those that are nearest to the federated one."""
FAR_WORSE = 1.5, 3.0
"""[choice] A factor, and a margin of a few wholly wrong rows."""
COIN = 0.5
"""The Brier score of a coin flip. A site with a table scales the errors of numbers so that its own
models have this much per row: sites whose labels differ in size then count alike."""
WORSE = 1.25
"""[choice] On a table, a candidate with so many times the error of the own blend gets no weight."""
NOISY_WORSE = 1.1
NOISY_OWN = 2.0
"""[choice] The same under noise, against the best own model: for a common and for an own model."""
PRIOR_ROWS = 3.0
"""[choice] On a table, weights are pulled towards their usual values by so many rows' errors."""
LEAST_WEIGHT = 0.1
"""[choice] A part with less is not worth its size."""
SUMS = "sums"
"""The name under which the mean by `fold_weights` meets the networks and the blend alone."""
SUMS_SHARE = 0.8
SUMS_ROWS = 10.0
LEAST_SUMMED = 0.05
"""[choice] Its usual weight, the pull towards that in rows' errors, and the least weight in and
beside it."""
ON_ALL = "on-all-samples"
"""The name under which a summary has the federated network's error on all of a site's samples."""
_SLACK_ROWS = 5
"""[choice] Rows' errors by which chance may set a model from sums further behind the own ones."""
BORROWED_FOLDS = 100
"""[choice] As `BORROWED`, on the folds. A site has five times as many rows of its own there. One
that has a group weighs more candidates, and borrows the full number."""


class Advice(NamedTuple):
    """What the federation has taught a peer about its blend: the `pooled` summary, and whether to
    take the peer's own models only."""

    pooled: ErrorSummary | None = None
    own_only: bool = False


class Brought(NamedTuple):
    """An initial network: its `skill`, the share of a constant answer's error that it saves, and
    whether it `classifies`."""

    skill: float
    classifies: bool


def is_far_worse(error: float, other: float) -> bool:
    """Tell whether one summed squared error of the same rows is beyond doubt above the other."""
    factor, margin = FAR_WORSE
    return bool(error > factor * other + margin)


def is_worse(error: float, other: float) -> bool:
    """Tell whether one summed squared error is `WORSE` than the other, by two rows' errors more."""
    return bool(error > WORSE * other + 2 * COIN)


def is_unlike_others(own: ErrorSummary, pooled: ErrorSummary | None, samples: int) -> bool:
    """Tell whether the federated network fits so many `samples` of a site far worse than it fits
    those of the others. Their validation errors then say nothing of this site's.

    A small site's validation samples cannot show that, but all of its samples can.
    """
    if pooled is None or ON_ALL not in own.names or ON_ALL not in pooled.names:
        return False
    here, elsewhere = (summary.only([ON_ALL]).products.item() for summary in (own, pooled))
    return is_far_worse(samples * here, samples * elsewhere)


def blend_weights(
    own: ErrorSummary,
    pooled: ErrorSummary | None,
    allowed: Sequence[int],
    *,
    wary: bool = False,
    tailored: bool = False,
) -> Matrix:
    """Return the weights [c] that minimise a' (G + `BORROWED` G_pooled) a on the simplex of the
    candidates `allowed` (places in `own.names`), with the `RIDGE`. Each is 0 or at least
    `LEAST_WEIGHT`. Without any evidence the first one allowed has all.

    The peer's own rows have a veto: the others may lie, or have a model that it does not have.

    A site with a table has strong models of its own, and is `wary`: its weights lean towards these
    instead, and what is clearly worse gets none. A little of such a model gains next to nothing,
    and its weight is mostly chance. So a site whose data do not fit gets exactly its model alone.
    A site that `is_unlike_others` is wary, too.
    """
    g = _evidence(own, None)
    borrowed = _evidence(own, pooled)
    usual = np.array([n == NETWORK if wary else CANDIDATES[n].is_default for n in own.names], float)
    pull = PRIOR_ROWS * COIN
    least = LEAST_WEIGHT
    errors = borrowed.diagonal()
    if wary and (at := own.names.index(NETWORK)) in allowed:
        near = (c for c in allowed if not is_worse(errors[c], errors[at]))
        allowed = [c for c in near if not is_far_worse(g[c, c], g[at, at])]
    if SUMS in own.names:
        best = min(allowed, key=errors.__getitem__)
        least = LEAST_SUMMED
        # A network can be clearly better, as that of a cluster which the sums have not found.
        if is_worse(errors[own.names.index(SUMS)], errors[best]):
            usual = np.eye(len(g))[best]
        else:
            usual = np.array([SUMS_SHARE if n == SUMS else LEAST_SUMMED for n in own.names])
            pull = SUMS_ROWS * COIN
    ridge = RIDGE
    if tailored and not wary:
        usual = np.array([name != NETWORK for name in own.names], float)
        ridge = TAILORED_RIDGE
        leaning = _weights(borrowed, allowed, usual, ridge * errors.min(), least)
        # The usual weights must not keep a site from falling back on its model alone.
        if is_worse(float(leaning @ borrowed @ leaning), errors[own.names.index(NETWORK)]):
            ridge = RIDGE
    alone, advised = (
        _weights(q, allowed, usual, pull if wary else ridge * q.diagonal().min(), least)
        for q in (g, borrowed)
    )
    return alone if is_far_worse(*(float(a @ g @ a) for a in (advised, alone))) else advised


def fold_weights(
    own: ErrorSummary, pooled: ErrorSummary | None, *, noisy: bool = False, adaptive: bool = False
) -> dict[str, float]:
    """Return the positive weights of the candidates on the folds; none if the site is to do without
    the models from sums.

    Those that are clearly worse on the site's own rows than its own models get no weight, whatever
    the others say. Nobody can see a liar in a masked sum, but every site can see what came of it.

    Where the sums are `noisy`, no errors are borrowed, and a site decides by its few rows alone. So
    it is stricter, and keeps these weights even if they are all on its own models: they come of all
    its rows, while the weight of its own network comes of a fifth.

    Under an `adaptive` plan a small site mixes both kinds, since its few rows would choose between
    them by chance.
    """
    errors = _evidence(own, None).diagonal()
    alone = [at for at, name in enumerate(own.names) if name not in FROM_SUMS]
    summed = [at for at, name in enumerate(own.names) if name in FROM_SUMS]
    best_alone = errors[alone].min()
    mixes = adaptive and not noisy
    slack = _SLACK_ROWS * COIN if mixes else 0.0
    summed = [at for at in summed if not is_worse(errors[at] - slack, best_alone)]
    is_small = own.rows < 5 * LEAST_SHARED
    if noisy and not is_small:
        alone = [at for at in alone if errors[at] <= NOISY_OWN * best_alone]
        summed = [at for at in summed if errors[at] <= NOISY_WORSE * best_alone]
    elif not summed:
        return {}
    # The others' own models may have had far more rows than these few, and then flatter them.
    if is_small and not (mixes and own.rows and not is_far_worse(best_alone, errors[summed].min())):
        alone = []

    usual = np.ones(len(errors))
    has_group = any(own.names[at] in OF_GROUPS for at in summed)
    evidence = _evidence(own, pooled, BORROWED if has_group else BORROWED_FOLDS)
    found = _weights(evidence, summed + alone, usual, PRIOR_ROWS * COIN, LEAST_SUMMED)
    shares = {name: share for name, share in zip(own.names, found.tolist(), strict=True) if share}
    return shares if noisy or found[alone].sum() < 1 - LEAST_WEIGHT else {}


def own_weights(errors: ErrorSummary, usual: Mapping[str, float], pull: float) -> dict[str, float]:
    """Return the positive weights of a site's own models by their `errors`. `pull` times the
    squared distance from the proportions `usual` is added to the summed error."""
    prior = np.array([usual[name] for name in errors.names])
    found = prior / prior.sum()
    if (g := _evidence(errors, None)).trace() > 0:
        found = _weights(g, range(len(g)), prior, pull)
    return {name: share for name, share in zip(errors.names, found.tolist(), strict=True) if share}


def _weights(
    g: Matrix, allowed: Sequence[int], usual: Matrix, pull: float, least: float = LEAST_WEIGHT
) -> Matrix:
    # On the simplex, the squared distance from the usual weights is a' D' D a.
    d = np.eye(len(g)) - (usual / usual.sum())[:, None]
    q = g + pull * np.einsum("ic,id->cd", d, d)
    weights = np.zeros(len(q))
    kept = [*allowed] if q.trace() > 0 else [allowed[0]]
    while (found := _on_simplex(q[np.ix_(kept, kept)])).min() < least:
        del kept[int(found.argmin())]
    weights[kept] = found
    return weights


def _on_simplex(q: Matrix) -> Matrix:
    """Return the a >= 0 of sum 1 that minimises a' Q a."""
    from scipy.optimize import nnls

    values, vectors = np.linalg.eigh(q / (q.trace() or 1.0))
    root = (vectors * np.sqrt(values.clip(1e-9))).T
    # It is b / sum b, for the b >= 0 that minimises b' Q b + (sum b - 1)^2.
    found: Matrix = nnls(np.vstack([root, np.ones(len(q))]), np.eye(len(q) + 1)[-1])[0]
    return found / float(found.sum())


def best_of(own: ErrorSummary, pooled: ErrorSummary | None, allowed: Sequence[int]) -> int:
    """Return the one of the candidates `allowed` that has the least error, by the same evidence."""
    errors = _evidence(own, None).diagonal()
    borrowed = _evidence(own, pooled).diagonal()
    alone, advised = (min(allowed, key=found.__getitem__) for found in (errors, borrowed))
    return alone if is_far_worse(errors[advised], errors[alone]) else advised


def is_clearly_better(
    own: ErrorSummary, pooled: ErrorSummary | None, one: int, other: int, *, factor: float
) -> bool:
    """Tell whether the candidate at `one` place clearly errs less than the `other`: far less on the
    site's own rows, or by a `factor` on those of all sites, at a level of 5 %.

    Where two answers differ by d, the difference of their squared errors has a variance of at most
    4 |d|^2 times the squared error of a row.
    """
    errors = _evidence(own, None).diagonal()
    if is_far_worse(errors[other], errors[one]):
        return True
    g = _evidence(own, pooled)
    rows = own.rows
    if pooled is not None and pooled.basic == own.basic:
        rows += min(BORROWED, pooled.rows)
    gain = g[other, other] - factor * g[one, one]
    distance = g[other, other] - 2 * g[one, other] + g[one, one]
    variance = 4 * max(distance, 0) * g[one, one] / max(rows, 1)
    return bool(gain > NormalDist().inv_cdf(0.95) * math.sqrt(variance))


def with_initial(
    shares: Mapping[str, float], own: ErrorSummary, pooled: ErrorSummary | None, brought: Brought
) -> dict[str, float]:
    """Return the `shares` of some candidates, beside an initial network that knows the task.

    [choice] The best of several trained candidates often beats it by chance on few samples. So they
    bear the burden of proof: its share is at least the p-value of their gain.
    """
    trained = {name: share for name, share in shares.items() if name != INITIAL}
    if not trained:
        return {**shares}
    total = sum(trained.values())
    trained = {name: share / total for name, share in trained.items()}
    summaries = [own]
    if pooled is not None and pooled.basic == own.basic and INITIAL in pooled.names:
        summaries.append(ErrorSummary.of(own.names, pooled.rows, _completed(pooled, own)))
    doubt = min(_doubt(summary, trained, brought) for summary in summaries)
    if doubt > 1 - LEAST_WEIGHT:
        return {INITIAL: 1.0}
    if doubt < max(LEAST_WEIGHT, shares.get(INITIAL, 0.0)):
        return {**shares}
    return {name: (1 - doubt) * share for name, share in trained.items()} | {INITIAL: doubt}


def _doubt(summary: ErrorSummary, shares: Mapping[str, float], brought: Brought) -> float:
    """Return the p-value of the gain of a mean of candidates over w_0, with Šidák's correction for
    the number of candidates. It is 1 without a gain, and 0 if the training has gained more than w_0
    has brought: a random network often beats a constant by a hair.

    Where two answers differ by d, the difference of their squared errors has a variance of 4 |d|^2
    times that of the label along d. For classes, the latter is at most a half.
    """
    g = summary.with_mean("trained", shares).only([INITIAL, "trained"]).products
    gain, distance = g[0, 0] - g[1, 1], g[0, 0] - 2 * g[0, 1] + g[1, 1]
    if not (gain > 0 and distance > 0 and summary.rows):
        return 1.0
    if gain * (1 - brought.skill) > brought.skill * g[0, 0]:
        return 0.0
    variance = 4 * distance * (0.5 if brought.classifies else g[1, 1])
    z = gain * math.sqrt(summary.rows / variance) if variance > 0 else math.inf
    return 1 - NormalDist().cdf(z) ** (len(summary.names) - 1)


def _evidence(own: ErrorSummary, pooled: ErrorSummary | None, rows: int = BORROWED) -> Matrix:
    q = own.rows * own.products
    if pooled is not None and pooled.basic == own.basic:
        q += min(rows, pooled.rows) * _completed(pooled, own)
    return q


def _completed(pooled: ErrorSummary, own: ErrorSummary) -> Matrix:
    """Return the pooled G per row [c, c] of all candidates of `own`, also of those that it lacks.

    [choice] On the peer's own rows, such a candidate's difference from the first one is regressed
    on the residuals of the pooled ones. What these do not explain counts as it is on those rows.
    """
    shared = [at for at, name in enumerate(own.names) if name in pooled.names]
    known = pooled.only([own.names[at] for at in shared]).products
    if len(shared) == len(own.names):
        return known
    g = own.products
    identity = np.eye(len(own.names))
    pick = identity[shared]
    guess = pick[:, [at if at in shared else 0 for at in range(len(g))]].T
    slopes = (identity - guess @ pick) @ g @ pick.T @ np.linalg.pinv(pick @ g @ pick.T, 1e-3)
    explained = guess + slopes
    rest = identity - explained @ pick
    return np.asarray(explained @ known @ explained.T + rest @ g @ rest.T)
