"""An adjusted plan keeps its digest, and hides nothing behind it."""

import logging
import tomllib

import pytest
import tomli_w

from bootstrap.tickets.changed_plan import edited
from peer.errors import UserError
from peer.learning.training.tailoring import Sizes, warn_of_idle_adjustments
from peer.migrate.plans import first_digests
from peer.plan import Plan
from peer.plan.adjustment import changes_text
from peer.plan.history import adjusted, obstacles, resumed
from peer.plan.module_settings import module_training
from peer.runtime.owner.floors import Floors
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS

PLAIN = Plan(n=4)
SUMS = Plan(data="own", share="sums", training={"steps": 20, "batch": 5})
PRIVATE = Plan(n=4, privacy={"noise": 1.0})


def with_edits(plan, keys):
    return Plan.from_toml(edited(plan.founding.to_toml(), keys))


@pytest.mark.parametrize(
    ("plan", "keys"),
    [
        (PLAIN, {"training.steps": 3, "network.staleness": "async"}),
        (PLAIN, {"training.tailor": ["lr"], "network.round_timeout": float("inf")}),
        (SUMS, {"training.steps": None, "training.optimiser": "adamw"}),
        (PRIVATE, {"training.lr": 0.5}),
    ],
)
def test_both_texts_keep_the_digest_and_the_values(plan, keys):
    wanted = with_edits(plan, keys)
    new = adjusted(wanted, plan)
    assert new.digest == plan.digest != wanted.digest
    assert first_digests(new) == first_digests(plan)
    assert new.model_dump() == wanted.model_dump()
    assert Plan.from_toml(new.to_toml()) == new
    assert Plan.from_toml(tomli_w.dumps(tomllib.loads(new.to_toml()))) == new  # without comments
    assert adjusted(plan, new).to_toml() == plan.to_toml()
    assert not Plan.from_toml(edited(new.to_toml(), {"generation": 2})).adjusted_keys


@pytest.mark.parametrize(
    ("plan", "key", "value", "reason"),
    [
        (PLAIN, "training.personal", ["head"], "which tensors"),
        (PLAIN, "training.tailor", ["prior"], "which tensors"),
        (PLAIN, "network.precision", "float16", "must stay"),
        (SUMS, "training.steps", 1, "under 10 rows"),
        (SUMS, "share", "models", "what may leave"),
        (PRIVATE, "training.batch", 500, "epsilon"),
        (PRIVATE, "privacy.noise", 0.5, "what may leave"),
    ],
)
def test_other_keys_make_another_plan_whatever_its_text_claims(plan, key, value, reason):
    wanted = with_edits(plan, {key: value, "training.lr": 0.5})
    assert adjusted(wanted, plan).digest != plan.digest
    ((named, why),) = obstacles(wanted, plan).items()
    assert named == key
    assert reason in why
    claim = {"founding": {"digest": plan.digest, **tomllib.loads(plan.to_toml())}}
    assert Plan.from_toml(wanted.to_toml() + tomli_w.dumps(claim)) == wanted


@pytest.mark.parametrize("table", ["[founding]", "[founding.training]\nlr = -1", "[founding.x]"])
def test_a_damaged_founding_table_is_void(table):
    assert Plan.from_toml(PLAIN.to_toml() + table) == PLAIN


def test_founding_must_be_a_table():
    with pytest.raises(UserError, match="founding must be a table"):
        Plan.from_toml("n = 4\nfounding = 1")


@pytest.mark.parametrize(
    ("key", "value", "told"), [("steps", 12, "auto"), ("lr", 0.02, "auto"), ("epochs", 2, "none")]
)
def test_the_usual_number_is_an_edit_like_any_other(key, value, told):
    plan = Plan(n=4, training=module_training({}))
    new = adjusted(with_edits(plan, {f"training.{key}": value}), plan)
    assert new != plan
    assert (new.digest, new.founding) == (plan.digest, plan)
    assert Plan.from_toml(new.to_toml()) == new
    assert changes_text(plan, new) == f"training.{key} from {told} to {value}"


def test_a_floor_refuses_an_edit_back_to_few_rows(tmp_path):
    few = with_edits(SUMS, {"training.steps": 1})
    many = adjusted(SUMS, few)
    assert many.digest == few.digest
    (tmp_path / "plan.toml").write_text(many.to_toml())
    (tmp_path / CHECKPOINTS.replace("*", "1")).touch()
    floors = Floors(share="sums")
    assert floors.keeps_rows(many, tmp_path)
    with pytest.raises(UserError, match="under 10 rows"):
        floors.check(few, PeerSettings(state=tmp_path, data="site.csv"))


def test_a_finished_run_takes_other_values_only_with_more_rounds():
    wanted = with_edits(PLAIN, {"training.lr": 0.5})
    assert resumed(wanted, PLAIN, 40).digest != PLAIN.digest
    assert resumed(wanted, resumed(wanted, PLAIN, 39), 40).digest == PLAIN.digest
    longer = resumed(with_edits(wanted, {"rounds": 50}), PLAIN, 40)
    assert (longer.digest, longer.last, longer.training.lr) == (PLAIN.digest, 50, 0.5)


def test_a_device_says_which_edits_do_not_apply_to_it(caplog):
    plan = Plan(n=4, training={"steps": 20, "tailor": ["lr", "steps"]})
    new = adjusted(with_edits(plan, {"training.lr": 0.5, "training.steps": "auto from 5"}), plan)
    with caplog.at_level(logging.WARNING):
        warn_of_idle_adjustments(new, Sizes(4000, 1, has_step=False))
        assert "each device fits it; write a number" in caplog.text
        assert "training.lr" not in caplog.text
        warn_of_idle_adjustments(new, Sizes(4000, 1, has_step=True))
        assert "training.lr does not apply" in caplog.text
