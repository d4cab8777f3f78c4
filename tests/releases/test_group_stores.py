"""The stores since 0.5.0 open whole: groups, an adaptive plan, and modules of one's own."""

import json
from pathlib import Path

import numpy as np
import pytest

from panmesh import Plan, load_model
from tests.releases.archives import assert_same_weights, files_in, unpack
from tests.releases.write_groups import CASES, CUT, Net, answers_of, groups_of, learn
from tests.support.hosted import run

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore:every peer trains on all rows")]

RELEASES = [
    "a03253c9",
    pytest.param("44079994", marks=pytest.mark.release),
    pytest.param("4b47d8a9", marks=pytest.mark.release),
    "2d1a9388",
]
"""CI has the first release with these stores, and the last."""


@pytest.fixture(autouse=True, params=RELEASES)
def answers(request, tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores."""
    monkeypatch.chdir(unpack(f"{request.param}-groups", tmp_path / "stores"))
    return json.loads(Path("answers.json").read_bytes())


def assert_same_answers(path, theirs):
    ours = answers_of(path)
    np.testing.assert_allclose(ours["scores"], theirs["scores"], rtol=1e-5, atol=1e-5, err_msg=path)
    assert ours | {"scores": None} == theirs | {"scores": None}


def test_models_plans_and_groups_read_the_same(answers):
    before = files_in(Path())
    for path, theirs in answers["models"].items():
        assert_same_answers(path, theirs)
    assert {file: Plan.load(Path(file)).digest for file in answers["digests"]} == answers["digests"]
    assert groups_of("finished/groups") == answers["groups"]
    assert files_in(Path()) == before


def test_the_stored_table_model_has_parts_of_its_group_and_an_adaptive_encoding():
    model = load_model("finished/groups/replica-0")
    assert any("group-" in name for name in model.arrays)
    assert model.card.encoding.double
    assert any(column.log for column in model.card.cells.columns)


def test_states_export_the_same_tensors():
    for case in CASES:
        model = load_model(f"finished/{case}/replica-0", model=None if case == "groups" else Net)
        model.export("new.safetensors")
        assert_same_weights(Path("new.safetensors"), Path(f"exports/{case}.safetensors"), 0)


@pytest.mark.parametrize(
    "store", [*(f"finished/{case}" for case in CASES), *(f"interrupted/{c}" for c in CASES[1:])]
)
def test_a_federation_resumes_to_the_same_models(store, answers):
    stage, case = store.split("/")
    ran = set()
    results = learn(case, Path(store), run, on_round=lambda _, row: ran.add(row.t))
    assert ran == (set() if stage == "finished" else {CUT + 1})
    for result in results:
        name = result.state.name
        assert_same_answers(f"{store}/{name}", answers["models"][f"finished/{case}/{name}"])


@pytest.mark.release
def test_an_interrupted_federation_finds_the_same_groups(answers):
    ran = set()
    results = learn("groups", Path("interrupted/groups"), run, on_round=lambda _, r: ran.add(r.t))
    assert ran == {CUT + 1}
    assert groups_of("interrupted/groups") == answers["groups"]
    for result in results:
        theirs = answers["models"][f"finished/groups/{result.state.name}"]
        # Today's code makes this fit. The label's noise is 1, and the other group is 20 away.
        np.testing.assert_allclose(answers_of(result.state)["scores"], theirs["scores"], atol=1)
