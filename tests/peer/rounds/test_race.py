"""The rules of the race, on made-up errors."""

import numpy as np
import pytest

from peer.base.recipe import Chosen, Recipe, most_common
from peer.plan import Plan
from peer.plan.recipes import ladders
from peer.rounds import race
from peer.rounds.program import resume
from peer.rounds.race import Errors, Heat

OPEN = {"optimiser": "auto", "lr": "auto"}
RECIPES = [recipe for ladder in ladders(Plan(n=4, training=OPEN)) for recipe in ladder]


def raced(error_of, rounds=30, training=OPEN):
    """Return the choice by a function of a recipe, and the rounds that a juror has trained."""
    steps = race.race(Plan(n=4, rounds=rounds, training=training))
    step, trained = resume(steps), 0
    while isinstance(step, Heat):
        trained += step.rounds[-1] * len(step.recipes)
        step = resume(steps, Errors(tuple(map(error_of, step.recipes)), 100, 4))
    return step, trained


@pytest.mark.parametrize("rounds", [1, 8, 9, 30, 1000])
def test_every_recipe_can_win_within_23_rounds(rounds):
    for best in RECIPES:

        def error_of(recipe, best=best):
            distance = abs(np.log(recipe.lr / best.lr)) + (recipe.optimiser != best.optimiser)
            return 0.6 + distance / 40

        chosen, trained = raced(error_of, rounds)
        assert chosen == Chosen(best, 4)
        assert trained <= 23


def test_chance_in_a_first_round_that_teaches_nothing_chooses_no_slow_rate():
    for seed in range(20):
        rng = np.random.default_rng(seed)
        chosen, _ = raced(lambda _, rng=rng: 0.73 + rng.uniform(0, 0.0009))
        assert chosen.recipe.lr >= 0.005


def test_muon_must_lead_by_more_than_a_trifle():
    def winner(lead):
        chosen, _ = raced(lambda recipe: 0.7 - lead * (recipe.optimiser == "muon"))
        return chosen.recipe.optimiser

    assert [winner(0.0005), winner(0.002)] == ["damped-adamw", "muon"]


def test_where_all_recipes_diverge_a_low_rate_is_taken():
    assert raced(lambda _: 1.0)[0].recipe.lr <= 0.0002


def test_a_given_optimiser_and_start_bound_the_race():
    chosen, _ = raced(
        lambda recipe: 0.9 - recipe.lr, 30, {"optimiser": "adamw", "lr": "auto from 0.004"}
    )
    assert chosen.recipe == Recipe("adamw", 0.004)


def test_without_errors_the_rate_is_torchs():
    steps = race.race(Plan(n=4, training=OPEN))
    resume(steps)
    assert resume(steps, None) == Chosen(Recipe("damped-adamw", 0.001), 0)


@pytest.mark.parametrize("seed", range(10))
def test_a_quarter_of_liars_do_not_decide(seed):
    rng = np.random.default_rng(seed)
    truth = np.array([0.6, 0.57, 0.63])
    honest = [Errors(tuple(truth + rng.normal(0, 0.005, 3)), 20) for _ in range(9)]
    liars = [Errors((1.0, 1.0, 0.0), 200)] * 3
    assert np.argmin(race.summed(honest + liars).values) == 1


def test_a_jury_is_small_and_keeps_its_members_when_others_leave():
    plan = Plan(n=100)
    jury = race.jury(plan, range(100))
    assert len(jury) == race.JURORS
    assert race.jury(plan, {*jury, *range(30)}) == jury
    assert race.jury(Plan(n=100, seed=1), range(100)) != jury


def test_only_the_choice_of_a_sum_leaves_a_site_that_hides_its_scores():
    alone, together = (Chosen(RECIPES[0], sites) for sites in (1, 3))
    assert race.may_tell(Plan(n=4), alone)
    by_sums = Plan(n=4, method="auto", share="sums")
    assert [race.may_tell(by_sums, chosen) for chosen in (alone, together)] == [False, True]
    assert not race.may_tell(by_sums.model_copy(update={"epsilon": 4.0}), together)


def test_in_a_tie_the_choice_of_more_sites_wins():
    few, many = Chosen(RECIPES[0], 1), Chosen(RECIPES[1], 5)
    assert most_common([few, many]) == (many, 1)
    assert most_common([few, many, few]) == (few, 2)
