"""A member that subtracts its own part from a sum cannot solve the rest for another's figure.

Most tests build a second federation, whose other sites have other figures, and expect the same
totals of both. No calculation can then tell the two apart.
"""

import ast
from pathlib import Path

import numpy as np
import pytest

from peer.data.encoding import scales
from peer.data.encoding.summary import ColumnSummary, Moments, Summary
from peer.data.encoding.votes import Logs
from peer.masking.requests import Regrouped, in_one_place
from peer.metrics.difference import Errors, Overall, of_federation, of_site, terms_of
from peer.tables.common import trees
from peer.tables.common.common import common_models
from peer.tables.common.levels import site_rows_of
from peer.tables.common.linear import linear_model
from peer.tables.common.rare import Hidden
from peer.tables.common.rows import FOLDS, SITE_ROWS, X_UNIT, Rows
from tests.privacy.drawn import seeds
from tests.support.summed import site, summed_plan

PEER = Path(__file__).parents[2] / "peer"
ONCE = "each figure of a site is in one place of the sum"
OF_ROWS = "sums over rows, of which a site has as many unknown ones as the total has places"
COUNTS = "counts without names, which security.md lists"
MANY = "taken among six or more"
TESTED = "tested in this file"
SUMS = {
    "masking/live/scales.py MaskedAgreement": TESTED,
    "masking/masks.py opened": "unpacks a total",
    "masking/means.py mean_of": f"networks and errors: {ONCE}; verdicts: {TESTED}",
    "tables/common/groups/basis.py agreed_basis": ONCE,
    "tables/common/groups/bipartition.py _cut": MANY,
    "tables/common/groups/bipartition.py _positions": MANY,
    "tables/common/groups/boosting.py GroupGrower": OF_ROWS,
    "tables/common/groups/choices.py who_chooses": "a member's group is meant to be known",
    "tables/common/groups/circle.py total_of": "passes on the sums of its callers",
    "tables/common/groups/fit.py _GroupFit": ONCE,
    "tables/common/groups/gradients.py gradients_in": OF_ROWS,
    "tables/common/groups/gradients.py z_value": ONCE,
    "tables/common/groups/rare_classes.py are_usual": COUNTS,
    "tables/common/levels.py _local_spread": TESTED,
    "tables/common/linear.py _Problem": TESTED,
    "tables/common/noise.py NoisySums": "noisy sums over rows, and counts of the budgets",
    "tables/common/rare.py _counted": COUNTS,
    "tables/common/trees.py Grower": OF_ROWS,
    "tables/common/trees.py _counts": TESTED,
}
"""Each definition that makes a masked sum, and why that sum has no second equation for a figure."""


@pytest.mark.quick
def test_every_sum_has_been_checked():
    found = set()
    for file in PEER.rglob("*.py"):
        source = file.read_text(encoding="utf-8")
        if "peer.masking" not in source and "peer.tables.common" not in source:
            continue
        for definition in ast.parse(source).body:
            for call in ast.walk(definition):
                is_sum = isinstance(call, ast.Call) and ast.unparse(call.func) in (
                    "Sum",
                    "total_of",
                )
                if is_sum and (call.args or call.keywords):
                    found.add(f"{file.relative_to(PEER).as_posix()} {definition.name}")
    assert found == set(SUMS)


def sites_with_means(means, seed):
    """Return sites of unequal sizes, whose standardised labels lie around these means."""
    sites = []
    for member, mean in enumerate(means):
        own = site(member, rows=100 + 150 * member)
        sites.append(own._replace(y=(own.y - own.y.mean()) / 4 + np.float32(mean), secret=seed))
    return sites


def two_federations(seed):
    """Return the sites of two federations of three to five. Those of the members 1 and 2 have other
    mean labels in each, but the same sum of them."""
    rng = np.random.default_rng(seed)
    rest = rng.uniform(-1, 1, seed % 3)
    offsets = [rng.uniform(0.6, 0.9), rng.uniform(1.4, 1.9)]
    return [sites_with_means([0.1, offset, -offset, *rest], seed) for offset in offsets]


@pytest.mark.parametrize("seed", seeds(12))
def test_the_spread_between_sites_tells_no_mean_label(seed):
    one, other = (
        next(site_rows_of(Rows(sites, range(len(sites)), seed, 1))).large
        for sites in two_federations(seed)
    )
    assert one == pytest.approx(other, abs=2)  # in 65,536ths


def test_the_three_that_a_dropout_leaves_are_protected_too():
    totals = []
    for offset in (0.7, 1.7):
        sites = sites_with_means([0, offset, -offset, 0, 0, 0], 0)
        program = site_rows_of(Rows(sites, range(6), 0, 1))
        next(program)
        totals.append(program.send(Regrouped((0, 1, 2))).large)
    assert totals[0] == pytest.approx(totals[1], abs=2)


def test_three_sites_still_notice_that_their_labels_lie_apart():
    alike = [site(member, 200) for member in range(3)]
    apart = sites_with_means([0, 1.3, -1.3], 0)
    assert in_one_place(site_rows_of(Rows(alike, range(3), 0, 1))) == SITE_ROWS
    assert in_one_place(site_rows_of(Rows(apart, range(3), 0, 1))) < 0.5


@pytest.mark.parametrize("seed", seeds(3))
def test_the_census_tells_no_mean_label(seed, monkeypatch):
    censuses = []
    counts = trees._counts

    def noted_counts(*arguments):
        censuses.append(counts(*arguments))
        return censuses[-1]

    def same_linear_model(rows, **options):
        yield from ()
        return np.full((FOLDS, 1, 5), 0.1, np.float32)

    def no_rare_inputs(sites, members):
        yield from ()
        return Hidden()

    monkeypatch.setattr(trees, "_counts", noted_counts)
    monkeypatch.setattr("peer.tables.common.common.rare_inputs", no_rare_inputs)
    monkeypatch.setattr("peer.tables.common.common.linear_model", same_linear_model)
    for sites in two_federations(seed):
        next(common_models(sites, seed, tuple(range(len(sites))), 1))
    one, other = censuses
    assert np.array_equal(one.large, other.large)


def test_the_gram_matrix_tells_no_number_of_rows():
    """Its corner and the number of all rows are two equations for the sizes of two sites."""
    solved = 0
    for seed in range(20):
        others = Rows(sites_with_means([0, 0, 0], seed)[1:], range(3), seed, 1)
        corner = next(linear_model(others)).large[-1] / X_UNIT**2
        sizes = np.add.reduceat(others.draw(-2)[0] < 0.8, others.starts)
        smaller = np.arange(1, sizes.sum() // 2 + 1)
        corners = sum(n * SITE_ROWS / (n + SITE_ROWS) for n in (smaller, sizes.sum() - smaller))
        guess = smaller[np.abs(corners - corner).argmin()]
        solved += abs(guess / sizes.min() - 1) < 0.1
    assert solved <= 2


def totals_of_scales(moments, adaptive):
    """Return all totals of sites whose column, label and its logarithm have these moments."""
    plan = summed_plan(share="sums", adaptive=adaptive)
    summaries = [
        Summary(
            columns=(ColumnSummary("x", "number", False, Moments(mean, deviation)),),
            target=Moments(mean, deviation),
            log_target=Logs(mean / 1000, deviation / 1000, False),
        )
        for mean, deviation in moments
    ]
    names = scales.merged_names(dict(enumerate(map(scales.names_of, summaries))), plan)
    totals = []
    for _ in range(scales.STEPS):
        totals.append(
            sum(scales.site_values(s, names, totals, adaptive=adaptive) for s in summaries)
        )
    return np.concatenate(totals)


@pytest.mark.parametrize("adaptive", [False, True])
@pytest.mark.parametrize("seed", seeds(6))
def test_the_scales_tell_no_mean_and_no_deviation(seed, adaptive):
    rng = np.random.default_rng(seed)
    unchanged = [(6600, 300)] * (1 + seed % 3)
    totals = []
    for offset in (rng.integers(600, 900), rng.integers(1300, 1700)):
        others = [(6600 + sign * offset, rng.integers(100, 400)) for sign in (-1, 1)]
        totals.append(totals_of_scales([*unchanged, *others], adaptive))
    assert totals[0] == pytest.approx(totals[1], abs=1)


def errors(units=40, standard_error=0.02, **figures):
    usual = {"federated": 0.3, "alone": 0.4, "surprise": 0, "correlation": None, "freedom": 39}
    return Errors(
        measure="loss", scale=1, units=units, standard_error=standard_error, **usual | figures
    )


def verdict_total(*sites):
    return np.sum([*map(terms_of, sites)], axis=0)


def test_the_verdict_tells_no_number_of_test_rows():
    one, other = (
        verdict_total(*(errors(units, 0.6 / units) for units in sizes))
        for sizes in [(12, 28), (19, 21)]
    )
    assert one == pytest.approx(other)


@pytest.mark.parametrize(("shared", "power"), [(False, 0.5), (True, 1)])
def test_the_verdict_tells_no_standard_error(shared, power):
    one, other = (
        verdict_total(*(errors(40, 0.0213 * part**power, shared=shared) for part in parts))
        for parts in [(1, 1), (0.93, 1.07)]
    )
    assert one == pytest.approx(other)


@pytest.mark.parametrize("seed", seeds(10))
def test_the_summed_verdict_is_hardly_wider_and_never_narrower(seed):
    rng = np.random.default_rng(seed)
    sizes = rng.integers(15, 80, 3).tolist()
    sites = [errors(units, rng.uniform(0.01, 0.05), freedom=units - 1) for units in sizes]
    summed = of_site(Overall.of(verdict_total(*sites).tolist(), 3, sites[0]).errors)
    assert 1 <= summed.margin / of_federation(sites).margin < 1.07
