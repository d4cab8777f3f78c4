"""A model with a pretrained base gives one answer in threads, and after pickle."""

import pickle
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from peer.export.formats.programs import _descriptions
from tests.support.bases import LORA, base_plan, write_texts
from tests.support.trained import trained


@pytest.mark.parametrize("keys", [{}, LORA], ids=["head", "adapter"])
def test_copies_that_share_a_base_agree_in_threads(keys, base, tmp_path):
    table = write_texts(tmp_path / "a.csv")
    model = trained(base_plan(rounds=1, **keys), f"{table}#label=topic", base("bert"))[0]
    models = [model, pickle.loads(pickle.dumps(model))] * 4
    with ThreadPoolExecutor(4) as pool:
        found = [*pool.map(lambda own: own.scores(["the saw", "the"]), models)]
    np.testing.assert_equal(found, [model.scores(["the saw", "the"])] * 8)
    assert str(tmp_path.parent) not in str(_descriptions(model.card))
