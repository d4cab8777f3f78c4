"""The stores since 0.7.0 open whole: measures, attributes, a shelf, an algorithm and verdicts."""

import json
from pathlib import Path

import numpy as np
import pytest

from panmesh import Plan
from peer.storage.model_files import read_model_file
from tests.releases.archives import files_in, unpack
from tests.releases.test_ticket_stores import assert_same_verdicts
from tests.releases.write_measured import (
    CASES,
    FLOWER,
    JUDGED,
    answers_of,
    arrays_of,
    learn,
    model_of,
    register_algorithm,
    verdicts_in,
)
from tests.releases.write_own_code import CUT, ROUNDS
from tests.support.hosted import run
from tests.support.registered import forgets_own_methods  # noqa: F401

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

STAGES = ["finished", "interrupted"]
STATE_FORMATS = {"4b47d8a9": 14, "2d1a9388": 15}


@pytest.fixture(params=STATE_FORMATS)
def release(request):
    return request.param


@pytest.fixture(autouse=True)
def answers(release, tmp_path, monkeypatch, forgets_own_methods):  # noqa: F811
    """The release's answers. The test runs in its own copy of the stores and of the user's code."""
    monkeypatch.chdir(unpack(f"{release}-measured", tmp_path / "stores"))
    monkeypatch.syspath_prepend(Path.cwd())
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    register_algorithm()
    return json.loads(Path("answers.json").read_bytes())


def assert_same_numbers(ours, theirs, place):
    assert [*ours] == [*theirs], place
    for name, numbers in theirs.items():
        np.testing.assert_allclose(ours[name], numbers, 1e-5, 1e-4, err_msg=f"{name} of {place}")


def test_the_archive_has_the_formats_of_its_release(release):
    def version_of(file):
        return json.loads(file.read_bytes())["format"]

    cards = {case: version_of(Path("finished", case, "replica-0/model.json")) for case in CASES}
    assert cards == dict.fromkeys(CASES, 9) | {"guessed": 8}
    assert {version_of(file) for file in Path().rglob("identity.json")} == {STATE_FORMATS[release]}
    for stage in STAGES:
        assert any(Path(stage, "shelved/replica-0/shelf").iterdir())


def test_plans_models_arrays_and_verdicts_read_the_same(answers):
    before = files_in(Path())
    assert {file: Plan.load(Path(file)).digest for file in answers["digests"]} == answers["digests"]
    for case in CASES:
        assert len(answers["models"][case]) == 7
        for path, theirs in answers["models"][case].items():
            assert_same_numbers(answers_of(case, path), theirs, path)
    for state, theirs in answers["arrays"].items():
        assert [*theirs] == ["0", "state/bias/0"]
        assert_same_numbers(arrays_of(state), theirs, state)
    for case in JUDGED:
        assert_same_verdicts(verdicts_in(f"finished/{case}"), answers["verdicts"][case])
    assert files_in(Path()) == before


def test_new_exports_have_the_same_tensors_and_attributes(answers):
    for case in CASES:
        old = f"exports/{case}.safetensors"
        new = Path(f"{case}.safetensors")
        model_of(case, f"finished/{case}/replica-0").export(new, with_state=True)
        np.testing.assert_equal(read_model_file(new)[0], read_model_file(Path(old))[0])
        assert_same_numbers(answers_of(case, new), answers["models"][case][old], new)


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("case", [*CASES, FLOWER])
def test_a_federation_resumes_to_the_same_models_and_verdicts(case, stage, answers):
    """That takes the stored optimisers, attributes, models alone, and what an algorithm keeps."""
    if case == FLOWER:  # an app's verdict must now be asked for
        plan = Path(f"{case}.toml")
        plan.write_text(plan.read_text() + "final.verdict = true\n")
    ran = set()
    results = learn(case, Path(stage, case), run, on_round=lambda _, row: ran.add(row.t))
    assert ran == (set() if stage == "finished" else {*range(CUT + 1, ROUNDS + 1)})
    assert len(results) == 2
    for result in results:
        finished = f"finished/{case}/{result.state.name}"
        if case == FLOWER:
            ours, theirs = arrays_of(result.state), answers["arrays"][finished]
        else:
            ours, theirs = answers_of(case, result.state), answers["models"][case][finished]
        assert_same_numbers(ours, theirs, result.state)
    if case in JUDGED:
        verdicts = answers["verdicts"][case]
        if ran:  # a verdict that is made now has the luck of training by today's rule
            # An app's has no parts either, since its evaluation data have chosen none.
            changed = ("interval", "parts") if case == FLOWER else ("interval",)
            verdicts = {
                site: {key: value for key, value in verdict.items() if key not in changed}
                for site, verdict in verdicts.items()
            }
        assert_same_verdicts(verdicts_in(f"{stage}/{case}"), verdicts)
