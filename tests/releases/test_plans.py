"""The plans that release 0.8.0 wrote keep their digests, and what they fit.

`2d1a9388-plans.json` has its texts, each with what that release made of it. Never write it again
with later code.
"""

import json
import tomllib
from pathlib import Path

import pytest
import tomli_w

from bootstrap.tickets.changed_plan import edited
from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.errors import UserError
from peer.learning.training.tailoring import Sizes, tailored
from peer.migrate.plans import converted
from peer.plan import Plan
from simulations.scenarios.spec.scenario import load

pytestmark = pytest.mark.ci

STORED = json.loads(Path(__file__).with_name("2d1a9388-plans.json").read_bytes())
LARGE = Sizes(samples=5000, batch=16, has_step=False)


def facts(plan):
    training = tailored(plan, LARGE).training
    return [training.steps, training.batch, training.eps, plan.prior, plan.network.staleness]


def stored_facts(recorded):
    """Return the `facts` of a record. A race replaces the formulas of its rate and decay."""
    _lr, steps, batch, _decay, eps, prior, _share, staleness = recorded
    return [steps, batch, eps, prior, staleness]


@pytest.mark.parametrize("name", STORED)
def test_a_stored_plan_keeps_its_digest_and_its_training(name):
    stored = STORED[name]
    text = converted(stored["text"])
    assert converted(text) == text
    assert "was founded with" not in text
    for own in stored["text"], text, Plan.from_toml(text).to_toml():
        plan = Plan.from_toml(own)
        assert (plan.digest, plan.fingerprint) == (stored["digest"], stored["fingerprint"])
        assert facts(plan) == stored_facts(stored["in_use"])
        assert facts(plan.founding) == stored_facts(stored["founding"])


def test_a_new_federation_has_the_plan_that_it_had_but_for_the_optimiser():
    text = plan_text(Wishes("fleet", model="custom", rounds=30))
    with_adamw = edited(text, {"training.optimiser": "adamw"})
    assert Plan.from_toml(with_adamw).digest == STORED["init"]["digest"]


def test_the_operators_file_keeps_its_comments_and_then_takes_any_number():
    text = converted(STORED["init"]["text"] + "# ask Ann before any edit\n")
    assert "# ask Ann before any edit" in text
    assert "tailor " not in text
    plan = Plan.from_toml(edited(text, {"training.weight_decay": 0.15, "training.lr": 0.02}))
    training = tailored(plan, LARGE).training
    assert (training.lr, training.weight_decay) == (0.02, 0.15)


def test_a_handwritten_plan_is_not_converted():
    text = 'n = 4\n[training]\noptimiser = "adamw"\nweight_decay = 0.15\ntailor = ["lr"]\n'
    assert converted(text) == text
    assert tailored(Plan.from_toml(text), LARGE).training.weight_decay == 0.15


def test_a_stored_scenario_keeps_its_training(tmp_path):
    keys = tomllib.loads(STORED["state"]["text"]) | {"n": 4}
    (tmp_path / "scenario.toml").write_text(tomli_w.dumps({"plan": keys}), encoding="utf-8")
    assert facts(load(tmp_path / "scenario.toml").plan) == facts(
        Plan.from_toml(tomli_w.dumps(keys))
    )


@pytest.mark.parametrize("values", ["{oops}", '{"share": "sums"}', '{"training.lr": [null]}', "{}"])
def test_a_damaged_comment_is_dropped(values):
    stored = STORED["state"]
    comment = f"# The plan {stored['digest']} is adjusted to {values}\n"
    assert Plan.from_toml(comment + stored["text"]) == Plan.from_toml(stored["text"])


@pytest.mark.parametrize("damage", [("lr = 0.02", "lr = "), ('"steps",', "1,"), ("0.02", "[1]")])
def test_a_damaged_plan_is_refused_in_a_line(damage):
    with pytest.raises(UserError):
        Plan.from_toml(STORED["init"]["text"].replace(*damage))
