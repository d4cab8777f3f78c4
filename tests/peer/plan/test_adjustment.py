"""An adjusted plan keeps its digest, and hides nothing behind it."""

import json
import logging
import tomllib

import pytest

from bootstrap.tickets.changed_plan import edited
from peer.errors import UserError
from peer.learning.training.tailoring import Sizes, warn_of_idle_adjustments
from peer.plan import Plan
from peer.plan.adjusted_text import ADJUSTED, FOUNDED
from peer.plan.history import adjusted, former_digests, obstacles, resumed, served_text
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
    assert former_digests(new) == former_digests(plan)
    assert new.model_dump() == wanted.model_dump()
    assert Plan.from_toml(new.to_toml()) == Plan.from_toml(served_text(new)) == new
    # An earlier release reads only the keys.
    assert tomllib.loads(served_text(new)) == tomllib.loads(plan.to_toml())
    assert served_text(adjusted(plan, new)) == plan.to_toml()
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
def test_other_keys_make_another_plan_whatever_a_comment_says(plan, key, value, reason):
    wanted = with_edits(plan, {key: value, "training.lr": 0.5})
    assert adjusted(wanted, plan).digest != plan.digest
    ((named, why),) = obstacles(wanted, plan).items()
    assert named == key
    assert reason in why
    comment = f"# The plan {plan.digest} {ADJUSTED} {json.dumps({key: value})}\n"
    assert Plan.from_toml(comment + plan.to_toml()) == plan
    comment = f'# The plan {plan.digest} {FOUNDED} {{"training.lr": 0.05}}\n'
    assert Plan.from_toml(comment + wanted.to_toml()) == wanted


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
    new = adjusted(with_edits(plan, {"training.lr": 0.5, "training.steps": 5}), plan)
    with caplog.at_level(logging.WARNING):
        warn_of_idle_adjustments(new, Sizes(50_000, 4000, 1, has_step=False))
        assert 'take "steps" out of that list' in caplog.text
        assert "training.lr" not in caplog.text
        warn_of_idle_adjustments(new, Sizes(50_000, 4000, 1, has_step=True))
        assert "training.lr does not apply" in caplog.text
