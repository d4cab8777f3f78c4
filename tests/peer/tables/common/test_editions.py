"""The rules by which members choose among common models, and go on from paid sums."""

import random

import numpy as np
import pytest

from peer.learning.training.budget import SharedBudget
from peer.masking.requests import Regrouped, Sum, in_one_place
from peer.rounds.program import resume
from peer.tables.common.common import common_models
from peer.tables.common.editions import Edition, Succession
from peer.tables.common.paid import Paid
from peer.tables.common.private import models_so_far, private_models
from tests.support.summed import site, summed_plan

REVOKED = 9
RULES = Succession(is_private=False, revoked_in=lambda one: {REVOKED} & set(one.contributors))
PRIVATE = summed_plan().model_copy(update={"epsilon": 4.0})


def edition(serial, members, rows, **history):
    digest = f"{hash((serial, tuple(members), rows)) % 2**32:x}"
    return Edition(serial=serial, members=members, rows=rows, digest=digest, **history)


@pytest.mark.parametrize(
    ("earlier", "later", "replaces"),
    [
        (edition(1, [0, 1, 2, 3], 2000), edition(2, [0, 1, 2], 300), False),
        (edition(1, [0, 1, 2], 300), edition(2, [0, 1, 3], 320), False),
        (edition(1, [0, 1, 2], 300), edition(2, [0, 1, 3], 400), True),
        (edition(1, [0, 1, 2], 0), edition(50, [0, 3, 4, 5], 9000), True),
        (edition(1, [0, 1, 2], 300), edition(3, [0, 1, 3], 320, given_up=[2]), True),
        (
            edition(1, [0, 1, 2], 300, dropped=[3], first_rows=900),
            edition(2, [0, 1, 2], 310),
            False,
        ),
        (edition(1, [0, 1, 2], 300, dropped=[3], first_rows=300), edition(2, [0, 1, 2], 310), True),
        (edition(1, [0, 1, 2], 300, dropped=[3], first_rows=900), edition(2, [3, 4, 5], 800), True),
        (edition(1, [0, 1, 2], 0), edition(2, [0, 1, 3], 400), False),
        (edition(1, [0, 1, 2], 2000), edition(2, [0, 1, 2], 300), True),
        (edition(1, [0, 1, 2, REVOKED], 2000), edition(2, [0, 1, 2], 300), True),
        (edition(1, [0, 1, 2], 300), edition(2, [0, 1, 2], 300, dropped=[REVOKED]), False),
    ],
)
def test_later_models_must_lose_no_rows_but_revoked_ones(earlier, later, replaces):
    assert RULES.best([later, earlier]) == (later if replaces else earlier)


def test_an_edition_names_no_member_that_status_could_not():
    with pytest.raises(ValueError, match="dropped"):
        edition(1, [0, 1, 2], 300, dropped=[10**6])


@pytest.mark.parametrize("seed", range(20))
def test_all_who_hear_of_the_same_editions_choose_the_same(seed):
    rng = random.Random(seed)
    editions = [
        edition(rng.randint(1, 3), sorted(rng.sample(range(5, 10), 3)), rng.randrange(0, 500, 50))
        for _ in range(6)
    ]
    assert len({RULES.best(rng.sample(editions, 6)).name for _ in range(10)}) == 1


@pytest.mark.parametrize("dropout", [None, 5, 38])
def test_a_fit_counts_the_rows_of_those_who_stay(dropout):
    sites = [site(0, 400), site(1, 400), site(2, 400), site(3, 1200)]
    program = common_models(sites, 0, (0, 1, 2, 3), 1)
    request = resume(program)
    step = 0
    while isinstance(request, Sum):
        request = resume(program, Regrouped((0, 1, 2)) if step == dropout else request)
        step += 1
    assert request.rows == pytest.approx(0.8 * (2400 if dropout is None else 1200), rel=0.07)


def private_fit(budgets, paid):
    return private_models(
        PRIVATE, [site(j, 300) for j in budgets], budgets, (*budgets,), 1, paid=paid
    )


@pytest.mark.parametrize("broken_at", [1, 19, 20, 33, 39])
def test_a_resumed_fit_stays_within_epsilon_and_follows_from_its_totals_alone(broken_at):
    budgets = {member: SharedBudget(PRIVATE, member) for member in range(4)}
    paid = Paid()
    program = private_fit(budgets, paid)
    request = resume(program)
    while len(paid.sums) < broken_at:
        request = resume(program, request)
    del budgets[3]
    resumed = Paid.of(paid.tensors())
    common = in_one_place(private_fit(budgets, resumed))
    assert all(3.9 < budget.epsilon <= 4 for budget in budgets.values())
    assert len(resumed.sums) >= 39
    assert Paid(resumed.sums[:broken_at]).digest == paid.digest
    assert models_so_far(PRIVATE, site(7), resumed).digest == common.digest


@pytest.mark.parametrize(
    "spoiled",
    [
        {"0/members": np.arange(2, dtype=np.int32)},
        {"0/members": np.ones(3)},
        {"0/members": np.array([0, 1, 10**6], np.int32)},
        {"0/totals": np.array([np.nan, 5.0])},
        {"0/totals": np.array([1.0, 0.0])},
        {"0/totals": np.ones((2, 2))},
    ],
)
def test_impossible_paid_sums_are_refused(spoiled):
    sound = {"0/members": np.arange(3, dtype=np.int32), "0/totals": np.array([1.0, 5.0])}
    assert len(Paid.of(sound).opened) == 1
    with pytest.raises(ValueError, match="impossible"):
        Paid.of(sound | spoiled)
