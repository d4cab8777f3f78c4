"""Federations of 5db6c07 with frozen parameters, which were part of its vectors."""

import json

import numpy as np
import pytest
from safetensors.numpy import load_file

from panmesh import export_model, load_model
from peer.storage.runs.rows import read_metrics
from tests.releases.archives import assert_same_weights, forget_ports, unpack
from tests.releases.write_frozen import CASES, INPUTS, SETTINGS, plan_of
from tests.support.bootstrapped import federate


@pytest.fixture
def stores(tmp_path):
    return unpack("5db6c07-frozen", tmp_path)


def test_states_predict_and_export_the_same(stores):
    answers = json.loads((stores / "answers.json").read_text())
    assert len(answers) == 12
    for state, classes in answers.items():
        assert load_model(stores / state).predict(INPUTS).tolist() == classes
    for case in CASES:
        state = stores / "finished" / case / "peer-1"
        export_model(state, stores / "out.safetensors")
        assert_same_weights(stores / "out.safetensors", state / "models/peer-001.safetensors", 0)


@pytest.mark.parametrize("case", CASES)
def test_a_federation_resumes_to_the_same_models(case, stores):
    forget_ports(stores / "interrupted" / case)
    results = federate(plan_of(case), stores / "interrupted" / case, **SETTINGS)
    for i, result in enumerate(results):
        assert [row.t for row in read_metrics(result.state)] == [1, 2, 3, 4]
        name = f"peer-{i}/models/peer-00{i}.safetensors"
        # One step of bfloat16, should a processor's last bit round the other way.
        tolerance = 1e-2 if case == "gossip" else 1e-5
        assert_same_weights(
            result.state.parent / name, stores / "finished" / case / name, tolerance
        )
        exported = load_model(result.state).arrays
        for key, tensor in load_file(result.state.parent / name).items():
            np.testing.assert_array_equal(exported[key], tensor)
