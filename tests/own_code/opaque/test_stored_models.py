"""The commands that use a model, on the state of a device with an opaque module."""

import json

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from typer.testing import CliRunner

import panmesh
from peer.cli.main import app
from peer.learning.learner import ATTRIBUTES
from peer.storage.kept_models import keep_model, kept_models, pin_model
from peer.storage.model_files import read_model_file
from tests.own_code.opaque.test_exports import SITES, Awkward, X, fit, step

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]


def first_peer(state, **keys):
    return panmesh.run(
        {"rounds": 2, "method": "random", "final": {"blend": True}, **keys},
        data={"a": SITES[0], "b": SITES[1]},
        model=Awkward,
        train=step,
        evaluate=fit,
        metric="fit",
        direction="max",
        state=state,
    )[0]


def command(*words):
    result = CliRunner().invoke(app, [*map(str, words)])
    assert result.exit_code == 0, result.output or result.exception
    return result.stdout


def test_the_commands_use_the_model_that_was_scored(tmp_path):
    peer = first_peer(tmp_path / "state")
    network = panmesh.load_model(peer.state).network()
    assert fit(network, SITES[0][2]) == peer.score
    assert torch.equal(peer.predict(X), network(X))

    own, common = tmp_path / "own.safetensors", tmp_path / "common.safetensors"
    assert "set on the module (mean)" in command("export", "--state", peer.state, "--out", own)
    np.save(tmp_path / "x.npy", X.numpy())
    of_export = ("--state", own, "--model", f"{Awkward.__module__}:Awkward")
    for source in (("--state", peer.state), of_export):
        assert json.loads(command("predict", tmp_path / "x.npy", *source)) == network(X).tolist()

    assert "it lacks mean" in command("export", "--state", peer.state, "--out", common, "--common")
    assert ATTRIBUTES not in read_model_file(common)[0]
    shared = panmesh.load_model(common, model=Awkward).network()
    assert shared.mean == 0 and not shared.average.any()
    Awkward().load_state_dict(load_file(common))
    with pytest.raises(panmesh.UserError, match="looks into none of their batches"):
        panmesh.held_out(peer.state)


def test_personal_tensors_are_part_of_a_pinned_network_and_of_its_export(tmp_path):
    peer = first_peer(tmp_path / "state", training={"personal": ["head"]})
    keep_model(peer.state, peer.state)
    pin_model(peer.state, int(kept_models(peer.state)[-1].name))
    peer.export(tmp_path / "model.safetensors")
    for source in (peer.state, tmp_path / "model.safetensors"):
        network = panmesh.load_model(source, model=Awkward).network()
        assert fit(network, SITES[0][2]) == peer.score
