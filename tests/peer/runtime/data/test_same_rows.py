"""A site has the same test rows at a first start, at a restart, with new rules, and simulated."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
from safetensors.numpy import save_file

from peer import Plan
from peer.data.dataset.splits import keep_sides
from peer.data.loading.loading import read_data
from peer.export.learned import export_marks
from peer.joining.task_guess import guess_task
from peer.storage.start import Start
from tests.support.tables import card_of

PLAN = Plan(n=2, data="own", table={"label": "y"}, task={"kind": "regression"})


def rows(seed=0, count=200):
    """The label numbers the rows, so that a test can tell them apart."""
    rng = np.random.default_rng(seed)
    numbers = {name: rng.normal(99, 2, count).round(1) for name in ("temp", "pulse", "weight")}
    return pd.DataFrame(numbers | {"births": rng.integers(0, 3, count), "y": np.arange(count) / 2})


@pytest.mark.parametrize(
    "rule", ["convert=temp:5/9:-160/9", "missing=births:0", "recode=births:1:2|births:2:1"]
)
def test_a_new_rule_moves_no_row(rule, tmp_path):
    rows().to_csv(file := tmp_path / "own.csv", index=False)
    first, sides = keep_sides(read_data(str(file), PLAN, "number").dataset(), None)
    local = read_data(f"{file}#{rule}", PLAN, "number", card=card_of(first))
    again, _ = keep_sides(local.dataset(), local.known_sides(sides))
    assert not np.array_equal(again.test_x, first.test_x)
    np.testing.assert_array_equal(again.test_y, first.test_y)
    np.testing.assert_array_equal(again.train_y, first.train_y)


def test_numbers_that_others_have_as_categories_move_no_row(tmp_path):
    others = rows(1).assign(births=lambda own: own.births.map({0: "none yet", 1: "1", 2: "2+"}))
    pd.concat([rows().assign(site="a"), others.assign(site="b")]).to_csv(tmp_path / "all.csv")
    rows().to_csv(file := tmp_path / "a.csv", index=False)
    plan = Plan.model_validate(PLAN.model_dump() | {"partition": {"kind": "sites"}})
    both = read_data(f"{tmp_path}/all.csv#group=site", plan, "number", dealt=True)
    restarted = read_data(str(file), plan, "number", card=card_of(both.dataset()))
    for data in (read_data(str(file), plan, "number"), restarted):
        np.testing.assert_array_equal(data.sites[0].test, both.sites[0].test)


def test_a_model_to_start_from_does_not_hand_on_an_earlier_split(tmp_path):
    rows().to_csv(file := tmp_path / "own.csv", index=False)
    card = replace(card_of(read_data(str(file), PLAN, "number").dataset()), has_plain_split=True)
    save_file({"w": np.zeros(1)}, tmp_path / "m.safetensors", export_marks(card, PLAN.digest, 1))
    assert not Start.of(tmp_path / "m.safetensors").card.has_plain_split


def test_the_task_is_guessed_from_a_data_frame_too():
    assert guess_task(f"{__name__}:rows", Plan(data="own", table={"label": "y"})).is_quantity
