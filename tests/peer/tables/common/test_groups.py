"""The search for groups and their models, on seeded, generated tables."""

import numpy as np
import pytest

from peer.learning.blend.estimator import scores_of
from peer.masking.masks import size_of
from peer.masking.requests import Meeting, in_one_place
from peer.tables.common import trees
from peer.tables.common.common import Common, common_models
from peer.tables.common.groups import boosting
from peer.tables.common.groups.choices import after_moves, wished_group
from peer.tables.common.groups.circle import Draws
from peer.tables.common.groups.fit import Start, found_groups
from peer.tables.common.groups.gradients import gradients_in
from peer.tables.common.groups.search import Division
from peer.tables.common.levels import site_rows_of
from peer.tables.common.linear import linear_model
from peer.tables.common.rows import FOLDS, SITE_ROWS, Rows, Site
from peer.tables.common.site.place import is_like_nobody, place_among
from peer.tables.common.site.summed import estimator_of
from tests.support.summed import Room

SLOPES = np.array([[1, 0], [-1, 0], [0, 1], [0, -1]])
"""Of the first two inputs, by group. All groups share a step in the third, and three are idle."""


def labelled(member, x, level, rng, classes):
    y = (level + 0.4 * rng.normal(size=len(x))).astype(np.float32)
    y = y if classes == 1 else np.digitize(y, [0.4, -0.4][: classes - 1])
    fold = np.arange(len(x)) % FOLDS
    return Site(member, x.astype(np.float32), y, fold, np.ones(len(x)), classes)


def site(member, group, rows=80, classes=1, seed=0):
    rng = np.random.default_rng([seed, member])
    x = rng.normal(size=(rows, 6))
    return labelled(member, x, x[:, :2] @ SLOPES[group] + (x[:, 2] > 0) - 0.5, rng, classes)


def sites_of(groups, **options):
    return [site(member, group, **options) for member, group in enumerate(groups)]


def circles_of(groups):
    return sorted(tuple(np.flatnonzero(np.equal(groups, one)).tolist()) for one in set(groups))


def searched(sites, seed=0):
    rows = Rows(sites, range(len(sites)), seed, 1)
    division = Division(rows.members, Meeting())
    in_one_place(division.search(rows, in_one_place(linear_model(rows))))
    return division


def program_of(sites):
    return common_models(sites, 0, tuple(range(len(sites))), 1, grouped=Meeting())


def dealt(seed):
    """Return sites of one rule, which differ in size, and in the label's mean or class shares."""
    rng = np.random.default_rng(seed)
    classes = 1 + seed % 3
    sites = []
    for member in range(rng.integers(6, 16)):
        whole = site(member, 0, 600, classes, seed)
        odds = np.ones(600) if classes == 1 else rng.dirichlet(np.ones(classes))[whole.y]
        kept = rng.choice(600, int(12 * 12 ** rng.random()), replace=False, p=odds / odds.sum())
        y = whole.y[kept] + (np.float32(rng.normal()) if classes == 1 else 0)
        sites.append(Site(member, whole.x[kept], y, whole.fold[kept], whole.weight[kept], classes))
    return sites


@pytest.fixture(scope="module")
def opposed():
    return in_one_place(program_of(sites_of([0, 1] * 4)))


@pytest.mark.parametrize("seed", range(12))
def test_drawn_groups_are_found_without_their_number(seed):
    rng = np.random.default_rng(seed)
    count = 2 + seed // 4
    groups = rng.permutation(np.repeat(range(count), rng.integers(3, 7, count))).tolist()
    sites = sites_of(groups, classes=1 + seed % 3, seed=seed)
    assert searched(sites, seed).groups == circles_of(groups)


@pytest.mark.release
def test_size_class_shares_and_the_mean_make_no_groups():
    divisions = [searched(dealt(seed), seed) for seed in range(45)]
    assert all(len(division.groups) == 1 for division in divisions)
    assert sum(division.answer != "alike" for division in divisions) <= 2


@pytest.mark.parametrize("seed", range(8))
def test_one_or_two_odd_sites_take_no_bystanders_into_a_group(seed):
    sizes = np.random.default_rng(seed).integers(30, 200, 7 + seed)
    sites = [site(j, int(j <= seed % 2), size, seed=seed) for j, size in enumerate(sizes)]
    assert len(searched(sites, seed).groups) == 1


def test_an_odd_site_does_not_hide_the_groups_of_the_others():
    found = searched(sites_of([0, 1] * 5 + [2])).groups
    assert [group[:5] for group in found] == circles_of([0, 1] * 5)


@pytest.mark.parametrize(("count", "answer"), [(4, "few-sites"), (66, "many-sites")])
def test_too_few_or_too_many_sites_get_only_the_test(count, answer):
    division = searched(sites_of([0, 1] * (count // 2), rows=40))
    assert (division.answer, len(division.groups)) == (answer, 1)


@pytest.mark.parametrize("differ", [True, False])
def test_clusters_of_the_inputs_count_only_if_the_labels_follow_them(differ):
    sites = []
    for member in range(16):
        rng = np.random.default_rng(member)
        x = rng.normal(size=(60, 6))
        sign = (-1) ** member
        x[:, 3:5] = sign * x[:, :2] + 0.2 * x[:, 3:5]
        sites.append(labelled(member, x, x[:, 0] + 0.12 * differ * sign * x[:, 2], rng, 1))
    assert searched(sites).groups == circles_of([0, differ] * 8)


def test_the_groups_gain_and_name_the_column_that_differs(opposed):
    grouping = opposed.grouping
    assert [group.members for group in grouping.groups] == circles_of([0, 1] * 4)
    assert all(group.error < 0.5 for group in grouping.groups)
    (effects,) = grouping.columns
    assert (effects.column, effects.slopes) == ("0", pytest.approx((1, -1), abs=0.12))


@pytest.mark.parametrize("group", [0, 1])
def test_a_late_site_finds_its_group_and_nearly_reaches_the_noise(opposed, group):
    late = site(20, group, 500)
    assert place_among(Rows([late], [20], 0, 0), opposed).group == group
    predicted = scores_of(estimator_of(opposed.models_of(group)[1], 1), late.x)[:, 0]
    assert np.std(predicted - late.y) < 0.5


@pytest.mark.parametrize(("classes", "pretrained"), [(1, False), (3, False), (2, True)])
def test_members_under_masks_get_the_bits_of_one_program(classes, pretrained, monkeypatch):
    monkeypatch.setattr(trees, "ROUNDS", 3)
    sites = [own._replace(pretrained=pretrained) for own in sites_of([0, 2] * 3, classes=classes)]
    expected = in_one_place(program_of(sites))
    assert (expected.of_groups.trees is None) == pretrained
    room = Room(6, lambda j, *given: common_models([sites[j]], 0, *given, grouped=Meeting()))
    assert [common.digest for common in room.run().values()] == [expected.digest] * 6


@pytest.mark.parametrize(("groups", "most"), [([0] * 8, 1.1), ([0, 1] * 4, 2.2)])
def test_the_search_costs_few_bytes(groups, most, monkeypatch):
    monkeypatch.setattr(boosting, "_PATIENCE", trees.ROUNDS)  # as if their error kept falling

    def sent(program):
        sizes = []
        answer = None
        try:
            while answer := program.send(answer):
                sizes.append(size_of(answer))
        except StopIteration:
            return sum(sizes)

    sites = sites_of(groups)
    assert 1 < sent(program_of(sites)) / sent(common_models(sites, 0, tuple(range(8)), 1)) <= most


@pytest.mark.parametrize("classes", [1, 2])
@pytest.mark.parametrize("kind", ["one row", "constant inputs", "constant label"])
def test_sites_with_next_to_nothing_are_alike(kind, classes):
    sites = sites_of([0] * 6, rows=1 if kind == "one row" else 20, classes=classes)
    if kind == "constant inputs":
        sites = [own._replace(x=0 * own.x) for own in sites]
    if kind == "constant label":
        sites = [own._replace(y=0 * own.y) for own in sites]
    assert in_one_place(program_of(sites)).grouping.answer == "alike"


def test_the_only_row_of_a_class_in_its_group_is_in_none_of_that_groups_models():
    sites = sites_of([0, 1] * 3, classes=3)
    sites[::2] = [own._replace(y=np.where(own.y == 1, 2, own.y)) for own in sites[::2]]
    sites[0].y[0] = 1
    division = searched(sites)
    rows = Rows(sites, range(6), 0, 1)
    start = Start(in_one_place(linear_model(rows)), None, None)
    before = in_one_place(found_groups(rows, start, division)).models.deviation
    sites[0].x[0] += 2
    assert np.array_equal(
        in_one_place(found_groups(rows, start, division)).models.deviation, before
    )


def test_a_small_federation_sums_far_fewer_terms_than_it_has_rows():
    rows = Rows(sites_of([0] * 6, rows=14), range(6), 0, 1)
    linear = in_one_place(linear_model(rows))
    assert 0 < in_one_place(gradients_in(range(6), rows, linear, Draws(rows))).size <= 84 / 3


def test_all_groups_end_if_one_is_left_with_two_members():
    division = searched(sites_of([0, 1, 2] * 3))
    assert len(division.groups) == 3
    division.keep_only(tuple(range(8)))
    assert (division.answer, division.groups) == ("dissolved", [])


def test_stored_groups_come_back_whole(opposed):
    assert Common.of(opposed.tensors(), 6, 1).digest == opposed.digest


@pytest.mark.parametrize(
    ("name", "spoil"),
    [
        ("groups/feature", lambda array: array + 6),
        ("groups/values", lambda array: array[:, :, :, :64]),
        ("groups/deviation", lambda array: array * np.nan),
        ("grouping", lambda array: array[:-1]),
        ("fit", lambda array: array[:-1]),
    ],
)
def test_spoiled_groups_are_refused(opposed, name, spoil):
    tensors = opposed.tensors()
    with pytest.raises(ValueError, match=r"common models|[Gg]roup"):
        Common.of(tensors | {name: spoil(tensors[name])}, 6, 1)


def test_a_site_is_like_nobody_only_if_no_shared_model_suits_it():
    noise, other = np.random.default_rng(0).normal(size=(2, 100, 1))
    unsuited = {"linear": noise, "common-linear": noise + 2 * other, "personal-linear": noise}
    of_mean = noise + 2 * other
    assert is_like_nobody(unsuited, of_mean)
    assert not is_like_nobody(unsuited, noise + 6 * other)  # the common model explains most
    assert not is_like_nobody(unsuited | {"group-linear": noise}, of_mean)
    assert not is_like_nobody({"linear": noise, "common-linear": noise + 2}, of_mean)


@pytest.mark.parametrize("classes", [1, 2])
def test_a_site_in_the_wrong_group_moves_by_its_error(classes):
    sites = sites_of([0, 1] * 5, classes=classes)
    division = searched(sites)
    division.groups = [(0, 2, 4, 6, 8, 9), (1, 3, 5, 7)]
    rows = Rows(sites, range(10), 0, 1)
    start = Start(in_one_place(linear_model(rows)), None, None)
    found = in_one_place(found_groups(rows, start, division)).grouping
    assert [group.members for group in found.groups] == circles_of([0, 1] * 5)


def test_nobody_moves_by_chance_or_out_of_a_group_of_three():
    errors = np.array([120, 100])
    assert [wished_group(errors, 0, rows, is_unsure=True) for rows in (14, 140)] == [0, 1]
    assert wished_group(errors, 0, 140, is_unsure=False) == 0
    moved = in_one_place(after_moves([(0, 1, 2, 3), (4, 5, 6)], dict.fromkeys(range(7), 1)))
    assert moved == [(1, 2, 3), (0, 4, 5, 6)]


def test_intercepts_are_shrunk_less_where_the_sites_lie_far_apart():
    def site_rows(step):
        sites = [own._replace(y=own.y + step * own.member) for own in sites_of([0] * 6)]
        return in_one_place(site_rows_of(Rows(sites, range(6), 0, 1)))

    assert site_rows(0) == SITE_ROWS
    assert site_rows(2) == pytest.approx(2 * 1.41 / np.var(2 * np.arange(6)), rel=0.2)
