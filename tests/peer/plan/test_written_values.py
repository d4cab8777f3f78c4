"""What is written in a plan is what the learner gets, and only "auto" is fitted."""

import tomllib
from operator import attrgetter

import pytest
import tomli_w

from bootstrap.tickets.changed_plan import edited
from bootstrap.tickets.first_plan import Wishes, plan_text
from bootstrap.tickets.trial_plan import fleet_text
from peer.base.flower_app import dotted
from peer.errors import UserError
from peer.learning.learner import innermost
from peer.learning.outer_momentum import with_momentum_alone
from peer.learning.training.tailoring import Sizes, tailored
from peer.plan import Plan
from peer.plan.fitted_keys import FITTABLE, FOR_SGD
from peer.plan.module_settings import module_training
from peer.plan.safety import EFFECTS
from simulations.running.run import changed
from tests.own_code.test_tailored import learner_of, plain, site

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

FIRST = edited(plan_text(Wishes("fleet", model="custom", rounds=30)), {"n": 4})
LARGE = Sizes(samples=5000, batch=16, has_step=False)
"""A site at which each fitted key gets another value than it starts from."""
KEYS = [key for key in EFFECTS if key != "training.tailor"]


def suspicious_values(key):
    """Return the values that could be mistaken for "not set": all that panmesh itself uses."""
    plans = [Plan(n=4), Plan.from_toml(FIRST), Plan(n=4, training=FOR_SGD)]
    values = [attrgetter(key)(plan) for plan in plans]
    values += {"training.prior": [True, False], "matching.outer_momentum": [0.5]}.get(key, [])
    return [value for value in dict.fromkeys(values) if value is not None]


def ways_to_write(key, value):
    """Yield the plans of a user who gives a key in a file, to a call, or with --set."""
    given = {key: value}
    yield Plan.from_toml(edited(FIRST, given))
    yield changed(Plan.from_toml(FIRST), given)
    if key.startswith("training."):  # as simulate_sites makes its plan
        yield changed(Plan(n=4, training=module_training(given)), given)


@pytest.mark.parametrize("key", KEYS)
def test_every_written_value_reaches_the_learner(key):
    for value in suspicious_values(key):
        for plan in ways_to_write(key, value):
            served = Plan.from_toml(plan.to_toml())
            assert served.digest == plan.digest
            in_use = with_momentum_alone(tailored(served, LARGE), learner=None)
            assert attrgetter(key)(in_use) == value
            assert key.removeprefix("training.") not in served.training.tailor


def test_a_learner_trains_by_the_numbers_and_fits_the_rest():
    numbers = {"lr": 0.02, "steps": 12, "batch": 32, "weight_decay": 0.15}
    data = site(count=2000)
    for key, value in numbers.items():
        plan = Plan.from_toml(edited(FIRST, {f"training.{key}": value}))
        training = innermost(learner_of(plan, 0, data, plain)).plan_in_use(plan).training
        assert getattr(training, key) == value
        assert key == "steps" or training.steps > numbers["steps"]


@pytest.mark.parametrize("epochs", [1, 2, 3])
def test_a_users_step_gets_the_written_passes(epochs):
    plan = Plan(n=4, training={"epochs": epochs})
    assert tailored(plan, LARGE._replace(has_step=True)).training.epochs == epochs


def test_panmesh_writes_no_number_that_it_does_not_use():
    plan = Plan.from_toml(FIRST)
    in_use = tailored(plan, LARGE)
    for text in FIRST, plan.to_toml():
        training = dotted({"training": tomllib.loads(text)["training"]})
        fitted = {key for key, value in training.items() if value == "auto"}
        assert fitted == {f"training.{key}" for key in (*FITTABLE, "optimiser")}
        for key in training.keys() - fitted:
            assert attrgetter(key)(in_use) == training[key]


def test_a_fitted_and_an_exact_value_are_different_plans():
    plan = Plan.from_toml(FIRST)
    exact = [changed(plan, {f"training.{key}": getattr(plan.training, key)}) for key in FITTABLE]
    assert len({own.digest for own in exact}) == len(FITTABLE)
    assert plan.digest == exact[FITTABLE.index("prior")].digest  # None changes nothing


@pytest.mark.parametrize(
    "training",
    [
        {"lr": "auto from 0.005", "steps": "auto from 20", "prior": "auto from true"},
        {"optimiser": "auto", "lr": "auto"},
        {"lr": 0.01, "steps": 5, "tailor": ["steps", "lr"]},
        {"optimiser": "adamw", "weight_decay": 0.15, "tailor": ["steps"]},
        {"optimiser": "adamw", "weight_decay": 0.15, "tailor": ["batch", "lr"]},
    ],
)
def test_every_way_to_ask_for_fitting_is_read_back(training):
    plan = Plan(n=4, training=training)
    assert Plan.from_toml(plan.to_toml()) == Plan(**plan.model_dump(exclude_unset=True)) == plan


def test_auto_starts_from_the_given_value_or_from_that_of_the_optimiser():
    def rate(**training):
        return tailored(Plan(n=4, training={"steps": 12, **training}), LARGE).training.lr

    assert rate(lr="auto from 0.01") == rate(lr=0.01, tailor=["lr"]) == 0.01
    assert rate(lr="auto", optimiser="adamw") == rate(lr="auto from 0.02")
    assert rate(lr="auto") == rate(lr="auto from 0.003")


def test_under_privacy_all_peers_take_the_values_that_auto_starts_from():
    plan = Plan.from_toml(edited(FIRST, {"privacy.noise": 1.0, "final.sums": None}))
    training = tailored(plan, LARGE).training
    assert (training.lr, training.steps, training.batch) == (0.02, 12, 32)


@pytest.mark.parametrize("value", ["automatic", "auto from", "auto from x", "auto from -1"])
def test_another_word_is_refused_by_its_key(value):
    with pytest.raises(UserError, match=r"training\.lr: "):
        Plan.from_toml(edited(FIRST, {"training.lr": value}))


@pytest.mark.parametrize("key", ["lr", "steps", "batch", "prior"])
def test_a_mistyped_word_is_told_the_right_ones(key):
    with pytest.raises(UserError, match=rf'training\.{key}: give a value, "auto", or "auto from"'):
        Plan.from_toml(f'[training]\n{key} = "atuo"')


def test_a_fleet_keeps_a_time_out_that_its_trial_was_given():
    keys = {
        "name": "sites",
        "n": 2,
        "data": "own",
        "partition": {"kind": "sites", "names": ["a", "b"]},
    }
    trial = Plan.from_toml(tomli_w.dumps(keys | {"network": {"request_timeout": 10.0}}))
    network = Plan.from_toml(fleet_text(trial, Wishes("fleet"))).network
    assert (network.request_timeout, network.probe_timeout) == (10.0, 2.0)
    # A text with all keys says nothing of what its user has chosen.
    whole = Plan.from_toml(trial.to_toml())
    assert Plan.from_toml(fleet_text(whole, Wishes("fleet"))).network.request_timeout == 30.0
