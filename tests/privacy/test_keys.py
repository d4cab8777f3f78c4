"""A floor accepts only those keys of a plan that are known to be safe."""

import pytest
from pydantic import create_model

from panmesh import Plan
from peer.errors import UserError
from peer.plan.safety import EFFECTS
from peer.plan.tables.data import ColumnEncoding
from peer.runtime.owner.floors import Floors
from tests.privacy.drawn import KEYS, first_plan


def test_every_key_is_classified():
    assert KEYS.keys() == EFFECTS.keys(), "say in peer/plan/safety.py what the key can do"
    # Each of these makes an input of one cell alone. A new one must, too.
    of_one_cell = {"name", "kind", "categories", "centre", "scale", "fill", "indicator", "optional"}
    assert ColumnEncoding.model_fields.keys() == of_one_cell | {"clip", "log"}


def test_a_key_that_nobody_has_classified_is_refused():
    later = create_model("Later", __base__=Plan, novel=(int, 0))
    Floors(share="sums").check(later(n=3, share="sums"))
    with pytest.raises(UserError, match="novel is not known to be safe"):
        Floors(share="sums").check(later(n=3, share="sums", novel=1))


@pytest.mark.parametrize(
    "keys",
    [
        {"table.train_rows": 1},
        {"table.test": 0.99},
        {"training.steps": 1, "training.batch": 1},
        {"partition.kind": "natural", "n": 3},
    ],
)
def test_a_floor_refuses_sums_of_a_few_rows(keys):
    Floors().check(first_plan(2, **keys))
    with pytest.raises(UserError, match=next(iter(keys))):
        Floors(share="sums").check(first_plan(2, **keys))
