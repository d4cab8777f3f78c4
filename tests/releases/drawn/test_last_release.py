"""Programs that are written for the last release work under the checkout as they did there."""

import pytest

from tests.releases.drawn.cases import CASES
from tests.releases.drawn.choices import CODES, Choices, draw
from tests.releases.drawn.comparing import failure_in
from tests.releases.drawn.corrections import CORRECTIONS, ROOT, breaks_in, last_release
from tests.releases.drawn.observe import observations_in
from tests.releases.drawn.running import code_of, started_runner

CI_SEEDS = (53, 90, 208, 236, 288, 310, 336, 351)
RELEASE_SEEDS = range(50)


@pytest.fixture(scope="module")
def breaks_of(tmp_path_factory):
    """Return what gives the breaks of a program, between the last release and the checkout."""
    released = code_of(last_release(), tmp_path_factory.mktemp("release"))

    def breaks(choices):
        outputs = runner.outputs(choices, released, ROOT)
        print(choices, "Under the release:", outputs.old, "Now:", outputs.new, sep="\n")
        assert not failure_in(outputs.old), "this is no program of that release"
        observations = observations_in(outputs.old).values()
        scores = [seen["seen"] for seen in observations if seen["kind"] == "score"]
        assert scores, "the program has no score that could fall"
        return breaks_in(outputs, choices, CORRECTIONS)

    with started_runner(tmp_path_factory.mktemp("drawn")) as runner:
        yield breaks


@pytest.mark.ci(*map(str, CI_SEEDS))
@pytest.mark.parametrize("seed", sorted({*CI_SEEDS, *RELEASE_SEEDS}))
def test_a_drawn_program_of_the_last_release_still_works(seed, breaks_of):
    breaks = breaks_of(draw(seed))
    assert not breaks, "\n".join(map(str, breaks))


@pytest.mark.ci("built-in", "module", "both", "flower")
@pytest.mark.parametrize("code", CODES)
def test_sites_with_few_samples_gain_as_much_as_under_the_last_release(code, breaks_of):
    """Most drawn programs would score as well if their sites stopped learning together."""
    keys = {} if code == "flower" else {"training.epochs": 3, "final.blend": False}
    rounds = 18 if code == "both" else 6  # whose step gets its loader once a round
    choices = Choices(code, "run", "panm-grad", sites=6, rounds=rounds, keys=keys, samples=16)
    breaks = breaks_of(choices)
    assert not breaks, "\n".join(map(str, breaks))


@pytest.mark.ci
@pytest.mark.parametrize("case", CASES)
def test_a_program_that_was_once_broken_works(case, breaks_of):
    breaks = breaks_of(CASES[case])
    assert not breaks, "\n".join(map(str, breaks))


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
