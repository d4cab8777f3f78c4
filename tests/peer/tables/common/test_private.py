"""Sums with noise: how far a row or a subject moves them, and how much noise arrives."""

import math

import numpy as np
import pandas as pd
import pytest

from peer.data.dataset.partition import deal
from peer.data.encoding.summary import merge
from peer.data.loading.loading import read_data
from peer.learning.blend.estimator import scores_of
from peer.learning.training.budget import SharedBudget
from peer.masking.requests import Regrouped, Sum, in_one_place
from peer.tables.common import noise, private
from peer.tables.common.common import Common
from peer.tables.common.noise import Noisy, NoisySums, colluders
from peer.tables.common.rows import Rows
from peer.tables.common.site.summed import estimator_of, private_site_of
from simulations.running.run import changed
from tests.support.summed import Room, frame, rule, site, summed_plan

PLAN = summed_plan(epsilon=4)


def budgets(members, plan=PLAN):
    return {i: SharedBudget(plan, i) for i in members}


def questions(own, plan, monkeypatch):
    """Return a site's exact values in each sum of a fit, and their stated sensitivity. Whatever its
    rows are, it is told the same totals, and these are large enough to move the model far."""
    asked = []

    def summed(sums, values, sensitivity, part):
        asked.append((values(slice(None)).ravel(), sensitivity))
        yield Sum()
        totals = np.random.default_rng(len(asked)).normal(0, 30 * sensitivity, asked[-1][0].size)
        return Noisy(totals, sensitivity)

    def agree(_):
        yield Sum()
        return True

    monkeypatch.setattr(NoisySums, "summed", summed)
    monkeypatch.setattr(NoisySums, "agree", agree)
    in_one_place(private.private_models(plan, [own], budgets([0]), (0, 1, 2), 1))
    return asked


def largest_move(folder, monkeypatch, classes, subjects):
    """Return the longest move of any sum over its sensitivity, among neighbouring tables."""
    table = frame(0, 150, classes).assign(e=[*"uvw"] * 50, who=np.arange(150) // 5)
    table = table.astype(dict.fromkeys("abcd" + "y" * (classes == 1), float)).round(4)
    roles = {"label": "y"} | ({"subject": "who"} if subjects else {"omit": "who"})
    task, targets = ("regression", "number") if classes == 1 else ("classification", "classes")
    plan, path = summed_plan(table=roles, task={"kind": task}), folder / "site.csv"
    table.to_csv(path, index=False)
    encoding = merge({0: read_data(str(path), plan, targets).summary()}, plan)
    plan = changed(plan.model_copy(update={"encoding": encoding}), {"epsilon": 4})

    def asked(rows):
        rows.to_csv(path, index=False)
        data = deal(read_data(str(path), plan, targets).dataset(), plan, 0, own=True)
        return questions(private_site_of(0, data), plan, monkeypatch)

    wild = {"a": 1e9, "b": -1e9, "c": 1e9, "d": 1e9, "y": 1e12 if classes == 1 else "p"}
    count = 40 if subjects else 1
    added = [table[:1].assign(who=who, **wild) for who in range(100, 104)]
    added = [own.assign(a=1e9 + at) for at, own in enumerate(added)]
    neighbours = [pd.concat([*[own] * count, table]) for own in (*added, table[:1].assign(who=99))]
    neighbours += [table[table.who != k] if subjects else table.drop(k) for k in (0, 7, 11)]
    whole = asked(table)
    assert len(whole) == private.STEPS + private.ROUNDS
    return max(
        np.linalg.norm(one - other) / sensitivity
        for rows in neighbours
        for (one, sensitivity), (other, _) in zip(whole, asked(rows), strict=True)
    )


@pytest.mark.parametrize("subjects", [False, True])
@pytest.mark.parametrize("classes", [1, 2, 3])
def test_no_sum_moves_by_more_than_its_sensitivity(classes, subjects, tmp_path, monkeypatch):
    assert 0.9 < largest_move(tmp_path, monkeypatch, classes, subjects) <= 1


@pytest.mark.parametrize("classes", [1, 3])
def test_without_clipping_a_sum_moves_further(classes, tmp_path, monkeypatch):
    monkeypatch.setattr(private, "shortened", lambda gradients: gradients)
    assert largest_move(tmp_path, monkeypatch, classes, subjects=False) > 1.2


def arrived(count, dropout):
    """Return the noise in a masked sum of zeros over sigma S, and the members that it is of."""
    size, sensitivity, part = 40_000, 1000.0, 0.25

    def begin(member, members, serial):
        rows = Rows([site(member)], members, 0, serial)
        sums = NoisySums(rows, budgets([member]))
        while (
            found := (yield from sums.summed(lambda _: np.zeros(size), sensitivity, part))
        ) is None:
            pass
        return found.totals, len(rows.members)

    def fault(member, request):
        if member == dropout and any(
            "part" in topic or "total" in topic for topic in getattr(request, "contents", ())
        ):
            room.alive.discard(member)
        return request

    room = Room(count, begin, fault)
    totals, members = room.run()[0]
    return totals.std() / (SharedBudget(PLAN, 0).sigma(part) * sensitivity), members


@pytest.mark.parametrize(("count", "dropout"), [(3, None), (4, 3), (8, None), (9, 2)])
def test_enough_noise_arrives_without_the_colluders_also_after_a_dropout(count, dropout):
    deviation, members = arrived(count, dropout)
    assert members == count - (dropout is not None)
    honest = deviation * math.sqrt(1 - colluders(members) / members)
    assert honest == pytest.approx(1, abs=0.02)


def test_without_noise_none_arrives(monkeypatch):
    monkeypatch.setattr(SharedBudget, "normal", lambda _, size: np.zeros(size))
    assert arrived(3, None)[0] == 0


@pytest.mark.parametrize(("members", "group"), [(64, 64), (65, 32), (1000, 62)])
def test_the_noise_suffices_for_the_smallest_group(members, group):
    assert noise.share_of_noise(members) ** 2 * (group - colluders(group)) == pytest.approx(1)


@pytest.mark.parametrize("epsilon", [0.01, 1, 4, 100])
def test_a_fit_spends_the_budget_and_no_more(epsilon):
    from opacus.accountants import PRVAccountant

    paid = budgets(range(3), plan := summed_plan(epsilon=epsilon))
    sites = [site(i) for i in range(3)]
    common = in_one_place(private.private_models(plan, sites, paid, (0, 1, 2), 1))
    Common.of(common.tensors(), 4, 1)
    assert 0.999 * epsilon < paid[0].epsilon <= epsilon
    assert in_one_place(private.private_models(plan, sites, paid, (0, 1, 2), 2)) is None
    if epsilon == 4:  # another accountant, which gives an upper bound
        other = PRVAccountant()
        other.history = [*map(tuple, paid[0].spent)]
        assert other.get_epsilon(1e-5) == pytest.approx(4, abs=0.05)


def test_a_fit_after_one_that_broke_off_takes_what_is_left():
    sites, paid = [site(i, 2000) for i in range(4)], budgets(range(4))
    broken = private.private_models(PLAN, sites[:3], {i: paid[i] for i in range(3)}, (0, 1, 2), 1)
    request = next(broken)
    for step in range(15):
        request = broken.send(Regrouped((0, 1, 2)) if step == 5 else request)
    assert 0.55 < paid[0].left < 0.7
    common = in_one_place(private.private_models(PLAN, sites, paid, (0, 1, 2, 3), 2))
    assert max(own.epsilon for own in paid.values()) <= 4
    x = site(9, 2000).x
    linear, trees = (
        np.std(scores_of(estimator_of(form, 1), x)[:, 0] - rule(x))
        for form in (common.linear, common.trees)
    )
    assert trees < 0.9 * linear < 0.65 * rule(x).std()


def test_the_noise_is_secret_unless_it_is_to_repeat():
    repeatable = changed(PLAN, {"privacy.repeatable": True})
    for plan, is_equal in ((PLAN, False), (repeatable, True)):
        one, other = (SharedBudget(plan, 0).normal(8) for _ in range(2))
        assert np.array_equal(one, other) == is_equal
