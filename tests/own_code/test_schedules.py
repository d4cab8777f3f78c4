"""A schedule that is written for the plan's rounds lasts through a run that ends with them."""

import warnings

import pytest

import panmesh
from tests.support.simulator import own_steps


@pytest.mark.ci("one_cycle-guess")
@pytest.mark.parametrize("measure", ["evaluate", "guess"])
@pytest.mark.parametrize("schedule", ["one_cycle", "table"])
def test_only_tuning_that_the_plan_asks_for_warns_past_the_last_round(schedule, measure):
    evaluate = own_steps.evaluate if measure == "evaluate" else None
    counts = (40, 30, 60) if evaluate else (40, 60)
    sites = {name: tuple(own_steps.loader(name, count, 8) for count in counts) for name in "ab"}
    with warnings.catch_warnings(record=True, action="always") as notes:
        result = panmesh.simulate_sites(
            sites,
            model=own_steps.network,
            train=getattr(own_steps, schedule),
            evaluate=evaluate,
            methods="auto",
            rounds=own_steps.ROUNDS,
            plan={"training.fine_tune": 1},
        )
    told = [str(note.message) for note in notes] + [str(result)]
    lines = [line for text in told for line in text.splitlines()]
    warned = [line for line in lines if "schedule" in line or "step fails" in line]
    assert all("training.fine_tune ends early" in line for line in warned)
    assert all(row["accuracy"] > 0.75 for row in result.scores)
