"""The stores since 0.6.0 open whole: an own step, Lightning, Flower, bytes and regressions."""

import json
from pathlib import Path

import numpy as np
import pytest
import torch

from panmesh import Plan
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.model_files import read_model_file
from peer.storage.runs.rows import read_metrics
from tests.releases.archives import assert_same_weights, files_in, unpack
from tests.releases.write_own_code import (
    CASES,
    CUT,
    DEPLOYED,
    FLOWER,
    ROUNDS,
    answers_of,
    learn,
    model_of,
    outputs_of,
)
from tests.releases.write_sums import peer
from tests.support.hosted import run

pytestmark = [
    pytest.mark.ci,
    pytest.mark.filterwarnings("ignore:the network alone answers otherwise"),
    pytest.mark.filterwarnings("ignore:the model cannot take bytes"),
]

STAGES = ["finished", "interrupted"]
BLENDED = [case for case, own in CASES.items() if own.method == "auto"]
RESUMED = [(case, "finished") for case in CASES]
RESUMED += [(case, "interrupted") for case in CASES if case not in BLENDED]


@pytest.fixture(autouse=True, params=["44079994", "4b47d8a9", "2d1a9388"])
def answers(request, tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores and of the user's code."""
    monkeypatch.chdir(unpack(f"{request.param}-code", tmp_path / "stores"))
    monkeypatch.syspath_prepend(Path.cwd())
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    return json.loads(Path("answers.json").read_bytes())


def assert_same_answers(case, path, theirs):
    ours = answers_of(case, path)
    assert (ours["plan"], ours["round"]) == (theirs["plan"], theirs["round"]), path
    for key in ("predict", "scores", "module", "network"):
        assert_close(ours[key], theirs[key], f"{key} of {path}")


def assert_close(ours, theirs, place=""):
    np.testing.assert_allclose(ours, theirs, rtol=1e-5, atol=1e-4, err_msg=place)


def test_plans_keep_their_digests(answers):
    assert {file: Plan.load(Path(file)).digest for file in answers["digests"]} == answers["digests"]


@pytest.mark.parametrize("case", CASES)
def test_states_exports_and_pickles_answer_the_same_in_every_form(case, answers):
    before = files_in(Path())
    assert len(answers["models"][case]) >= 5
    for path, theirs in answers["models"][case].items():
        assert_same_answers(case, path, theirs)
    assert files_in(Path()) == before


@pytest.mark.parametrize("case", CASES)
def test_a_new_export_of_a_state_has_the_same_tensors_and_answers(case, answers):
    old = f"exports/{case}.safetensors"
    model_of(case, f"finished/{case}/replica-0").export("new.safetensors")
    ours, theirs = (read_model_file(Path(file))[0] for file in ("new.safetensors", old))
    np.testing.assert_equal(ours, theirs)
    assert_same_answers(case, "new.safetensors", answers["models"][case][old])


@pytest.mark.parametrize("case", DEPLOYED)
def test_a_state_exports_the_same_program_and_the_same_network(case, answers):
    state = f"finished/{case}/replica-0"
    peer("export", "--state", state, "--out", "new.pt2")
    for file in ("new.pt2", f"exports/{case}.pt2"):
        outputs = outputs_of(case, torch.export.load(file).module())
        assert_close(outputs, answers["models"][case][state]["module"], file)
    peer("export", "--state", state, "--network", "--out", "new.safetensors")
    assert_same_weights(Path("new.safetensors"), Path(f"exports/{case}-network.safetensors"), 1e-4)


def resumed(case, stage):
    """Return the results of a federation that is started again, and has repeated no round."""
    ran = set()
    results = learn(case, Path(stage, case), run, on_round=lambda _, row: ran.add(row.t))
    assert ran == (set() if stage == "finished" else {*range(CUT + 1, ROUNDS + 1)})
    return results


@pytest.mark.parametrize(("case", "stage"), RESUMED)
def test_a_federation_resumes_to_the_same_models(case, stage, answers):
    """A step and a LightningModule get there only with their stored optimisers and schedules."""
    for result in resumed(case, stage):
        theirs = answers["models"][case][f"finished/{case}/{result.state.name}"]
        assert_same_answers(case, result.state, theirs)


@pytest.mark.parametrize("case", BLENDED)
def test_a_blend_that_was_not_made_yet_comes_of_the_same_federated_network(case, answers):
    """Today's rules tune and weigh its candidates, so its answers are only close."""
    for result in resumed(case, "interrupted"):
        finished = Path("finished", case, result.state.name)
        models = (newest_checkpoint(state).model for state in (result.state, finished))
        assert_close(*models)
        ours = answers_of(case, result.state)
        theirs = answers["models"][case][finished.as_posix()]
        assert (ours["plan"], ours["round"]) == (theirs["plan"], theirs["round"])
        for key in ("predict", "scores"):
            np.testing.assert_allclose(ours[key], theirs[key], rtol=0.005, atol=0.005)


def test_the_state_of_a_flower_app_exports_the_same_arrays():
    state = f"finished/{FLOWER}/replica-0"
    peer("export", "--state", state, "--out", "new.safetensors")
    assert_same_weights(Path("new.safetensors"), Path(f"exports/{FLOWER}.safetensors"), 0)
    peer("export", "--state", state, "--out", "new.npz")
    with np.load("new.npz") as ours, np.load(f"exports/{FLOWER}.npz") as theirs:
        np.testing.assert_equal(dict(ours), dict(theirs))


@pytest.mark.parametrize("stage", STAGES)
def test_a_flower_app_resumes_with_its_context_to_the_same_arrays(stage):
    results = resumed(FLOWER, stage)
    results[0].export("new.safetensors")
    assert_same_weights(Path("new.safetensors"), Path(f"exports/{FLOWER}.safetensors"))
    for result in results:
        assert [row.metrics["train_calls"] for row in read_metrics(result.state)] == [1, 2, 3, 4]
