"""Pickles of earlier releases open, although their classes have moved.

A pickle of torch or scikit-learn opens only with like versions of these, so none is stored here.
Today's pickles are given the paths and the fields that release 44079994 wrote.
"""

import pickle

import numpy as np
import pandas as pd
import pytest
import torch

from panmesh import load_model
from peer.export.modules import _Fitted
from peer.tables.models.estimators import Linear
from peer.tables.models.logarithm import Exponential
from tests.releases.archives import unpack

FORMER_PATHS = {
    "Dialect": "peer.data.tables.table",
    "Layout": "peer.data.encoding.inputs",
    "Linear": "peer.learning.blend.estimators",
    "OwnEncoding": "peer.data.encoding.own",
    "Regressor": "peer.export.estimator",
    "_Fitted": "peer.export.modules",
    "_unpickled": "peer.export.model",
}


def through_former_pickle(value, *names):
    """Return a value after a pickle in which each of the `names` has its former path."""
    stored = pickle.dumps(value, protocol=2)  # this protocol writes a path as a line of text
    for name in names:
        before, found, after = stored.partition(f"\n{name}\n".encode())
        assert found, name
        stored = before[: before.rindex(b"cpeer.")] + f"c{FORMER_PATHS[name]}".encode()
        stored += found + after
    return pickle.loads(stored)


@pytest.mark.ci
def test_an_estimator_and_a_card_open(tmp_path):
    unpack("44079994-groups", tmp_path)
    model = load_model(tmp_path / "finished/groups/replica-0")
    rows = pd.read_csv(tmp_path / "new.csv")
    predicted = model.predict(rows)
    estimator = through_former_pickle(model.estimator(), "Regressor", "_unpickled")
    np.testing.assert_array_equal(estimator.predict(rows), predicted)
    assert through_former_pickle(model.card, "Dialect", "OwnEncoding", "Layout") == model.card


@pytest.mark.parametrize("has_link", [False, True])
def test_the_module_of_an_estimator_opens(has_link):
    linear = Linear(np.array([[2.0], [-1.0]]), np.array([0.5]))
    module = _Fitted(Exponential(linear, np.array([1.0, 0, 9, 0])) if has_link else linear)
    del module._blank
    vars(module).update(_kind=Linear, _names=["weight", "bias"], _has_link=has_link)
    opened = through_former_pickle(module, "_Fitted", "Linear")
    assert opened(torch.ones(1, 2)).item() == pytest.approx(np.exp(1.5) if has_link else 1.5)
