"""Programs that are written for a release work under the checkout as they did there."""

import re

import pytest

from tests.releases.drawn.cases import CASES
from tests.releases.drawn.choices import CODES, Choices, draw
from tests.releases.drawn.comparing import failure_in
from tests.releases.drawn.corrections import ROOT, breaks_in, corrections_since
from tests.releases.drawn.observe import observations_in
from tests.releases.drawn.running import started_runner
from tests.releases.test_wire import code_of  # noqa: F401

CI_SEEDS = (53, 90, 208, 236, 288, 310, 336, 351)
RELEASE_SEEDS = range(50)


class BrokenProgramError(AssertionError):
    """A fixed case shows its known fault, and nothing else."""


def last_release():
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    return re.search(r"^## \S+, commit (\w+)$", changelog, re.MULTILINE)[1]


@pytest.fixture(scope="module")
def breaks_since(code_of, tmp_path_factory):  # noqa: F811
    """Return what gives the breaks of a program, between a release and the checkout."""

    def breaks(release, choices):
        outputs = runner.outputs(choices, code_of(release), code_of(None))
        print(choices, f"Under {release}:", outputs.old, "Now:", outputs.new, sep="\n")
        assert not failure_in(outputs.old), "this is no program of that release"
        observations = observations_in(outputs.old).values()
        scores = [seen["seen"] for seen in observations if seen["kind"] == "score"]
        assert scores, "the program has no score that could fall"
        return breaks_in(outputs, choices, corrections_since(release))

    with started_runner(tmp_path_factory.mktemp("drawn")) as runner:
        yield breaks


@pytest.mark.ci(*map(str, CI_SEEDS))
@pytest.mark.parametrize("seed", sorted({*CI_SEEDS, *RELEASE_SEEDS}))
def test_a_drawn_program_of_the_last_release_still_works(seed, breaks_since):
    breaks = breaks_since(last_release(), draw(seed))
    assert not breaks, "\n".join(map(str, breaks))


@pytest.mark.ci
@pytest.mark.parametrize("code", CODES)
def test_sites_with_few_samples_gain_as_much_as_under_the_last_release(code, breaks_since):
    """Most drawn programs would score as well if their sites stopped learning together."""
    keys = {} if code == "flower" else {"training.epochs": 3, "final.blend": False}
    rounds = 18 if code == "both" else 6  # whose step gets its loader once a round
    choices = Choices(code, "run", "panm-grad", sites=6, rounds=rounds, keys=keys, samples=16)
    breaks = breaks_since(last_release(), choices)
    assert not breaks, "\n".join(map(str, breaks))


def marked(name, case):
    known = pytest.mark.xfail(reason=case.fault, raises=BrokenProgramError)
    return pytest.param(case, id=name, marks=[known] if case.fault else [])


@pytest.mark.ci
@pytest.mark.parametrize("case", [marked(name, case) for name, case in CASES.items()])
def test_a_program_that_was_once_broken_works(case, breaks_since):
    breaks = breaks_since(case.release, case.choices)
    further_breaks = [difference for difference in breaks if difference.kind not in case.signs]
    assert not further_breaks, "\n".join(map(str, further_breaks))
    if breaks:
        raise BrokenProgramError("\n".join(map(str, breaks)))


def test_the_seeds_of_ci_cover_every_kind():
    programs = [draw(seed) for seed in CI_SEEDS]

    def drawn(choice):
        return {getattr(program, choice) for program in programs}

    apps = [program for program in programs if program.code == "flower"]
    modules = [program for program in programs if program.code not in ("flower", "built-in")]
    assert drawn("code") == set(CODES)
    assert drawn("call") == {"simulate_sites", "simulate_topology", "run"}
    assert drawn("task") == {"classes", "two classes", "number"}
    assert drawn("augmentation") >= {None, "noise", "noise in the loader"}
    assert drawn("has_out") == {False, True}
    assert {bool(program.keys) for program in programs} == {False, True}
    assert {module.data for module in modules} >= {"pair", "triple"}
    assert any(module.is_resumed for module in modules)
    assert {app.api for app in apps} == {"messages", "NumPyClient"}
    assert {app.app_saves for app in apps} >= {"after training", "after evaluating"}
    assert any(app.app_state == "arrays" and app.export and app.is_resumed for app in apps)
