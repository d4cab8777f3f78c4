"""Which sites are alike, where neither the test from sums nor any method has looked for groups.

[choice] Two sites swap the networks that they have trained alone. If their samples come from one
distribution, one network's lead over the other is the same at both sites, however good either is.
Welch's t-test asks whether each does better at home. The answer changes no model.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

import numpy as np
from scipy.cluster import hierarchy

from peer.base.names import shown
from peer.base.progress import counted
from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array
from peer.learning.training.tasks import unscaled
from peer.plan.methods import ALONE
from simulations.experiments.sites.jobs import Trial

LEVEL = 0.01
"""[choice] The chance of any false group, shared among all pairs of sites."""
MOST_SITES = 64
"""[choice] The work grows with the square of the sites."""
LEAST_SAMPLES = 10
"""[choice] Errors are skewed, so a t-test on fewer of them cannot be trusted."""
MOST_SAMPLES = 200
"""[choice] Each network scores up to so many test samples of every site."""
UNTESTED = (
    "Nobody has looked for groups. None of these methods has, and the sites' networks are compared "
    f"only among at most {MOST_SITES} sites with {LEAST_SAMPLES} test samples each, whose label is "
    "one class or number."
)


def groups_by_networks(trial: Trial) -> list[list[str]] | None:
    """Return the names of the sites by group; None where the test is not possible."""
    plan = trial.plan
    data = trial.dataset
    draw = generator(plan.seed, Purpose.HELD_OUT)
    tests = [draw.permutation(trial.tests_of(index))[:MOST_SAMPLES] for index in range(plan.n)]
    if trial.keeps_outputs or plan.n > MOST_SITES or min(map(len, tests)) < LEAST_SAMPLES:
        return None
    errors: list[list[Array]] = [[] for _ in tests]
    for model in counted(trial.models(ALONE), plan.n, "comparing the sites"):
        for at_site, rows in zip(errors, tests, strict=True):
            scores = model.scores_of(trial.inputs_for(model, rows))
            labels = unscaled(data.test_y[rows], data.target)
            if data.target is None:
                labels = labels[:, None] == np.arange(data.classes)
            at_site.append(np.square(scores - labels).reshape(len(rows), -1).sum(axis=1))
    return [[*map(plan.name_of, group)] for group in grouped([*map(np.stack, errors)])]


def grouped(errors: Sequence[Array]) -> list[list[int]]:
    """Return groups in which no two sites differ. `errors[i]` [sites, m] has the errors of every
    site's network on the test samples of site i."""
    pairs = list(combinations(range(len(errors)), 2))
    chances = [_chance(errors[i][j] - errors[i][i], errors[j][j] - errors[j][i]) for i, j in pairs]
    tree = hierarchy.linkage(-np.log(np.maximum(chances, np.finfo(float).tiny)), "complete")
    numbers = hierarchy.fcluster(tree, -np.log(LEVEL / len(pairs)), "distance")
    return [np.flatnonzero(numbers == number).tolist() for number in dict.fromkeys(numbers)]


def _chance(lead_at_home: Array, lead_abroad: Array) -> float:
    """Return the p-value of a network's lead [m] being no larger at home than abroad."""
    from scipy import stats  # it takes a second to load, and few trials need it

    moments = [(lead.mean(), lead.std(ddof=1), len(lead)) for lead in (lead_at_home, lead_abroad)]
    with np.errstate(all="ignore"):  # equal networks have no lead and no spread
        test = stats.ttest_ind_from_stats(
            *moments[0], *moments[1], equal_var=False, alternative="greater"
        )
    return float(np.nan_to_num(test.pvalue, nan=1.0))


def groups_sentence(groups: Sequence[Sequence[str]]) -> str:
    """Return the answer of `groups_by_networks` in words."""
    if len(groups) == 1:
        return "No groups were found: the sites' networks differ no more than chance explains."
    listed = "; ".join(f"({shown(group)})" for group in groups)
    return (
        f"The sites form {len(groups)} groups: {listed}. A site's network fits the test samples of "
        "another group worse than chance explains."
    )
