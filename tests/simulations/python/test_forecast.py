"""The time that remains, on a clock that only the trainings move."""

import threading
import time
from types import SimpleNamespace

import pytest

from panmesh import simulate_sites
from peer.base import progress
from peer.base.progress import counted_training
from peer.runtime.python import progress as of_calls
from simulations.experiments.sites import forecast as forecasts
from simulations.experiments.sites.forecast import Forecast, Job
from tests.simulations.python.samples import Net
from tests.simulations.python.test_learning_curves import CODES, sites


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0)
    clock.perf_counter = lambda: clock.now
    clock.monotonic = time.monotonic
    monkeypatch.setattr(forecasts, "time", clock)
    monkeypatch.setattr(progress, "time", clock)
    return clock


@pytest.mark.parametrize("taken_over", [0, 20])
def test_it_is_right_within_a_third_although_a_job_does_the_work_of_another(
    clock, tmp_path, taken_over
):
    forecast, told = Forecast(tmp_path), []

    def training(rounds):
        for site in rounds * [0, 1]:
            with counted_training(site):
                clock.now += [1, 3][site]
            told.append((clock.now, forecast.seconds_left()))

    jobs = {
        "line": Job(lambda: training(30 + taken_over), {0: 30, 1: 30}, [10, 30]),
        "alone": Job(lambda: training(40 - taken_over), {0: 40, 1: 40}, [10, 30]),
    }
    for name, job in forecast.watched(jobs).items():
        job()
        forecast.end(name)
    assert told[0][1] is None and forecast.seconds_left() == 0
    for now, left in told[2:-10]:
        assert left == pytest.approx(clock.now - now, rel=1 / 3)


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
@pytest.mark.parametrize("code", CODES)
@pytest.mark.parametrize("parts", [2, 3])
def test_the_expected_work_is_about_what_is_done(code, parts, monkeypatch):
    expected, done = [], []
    end = Forecast.end

    def noting(self, name):
        begun = self._jobs[name]
        expected.append(begun.job.work)
        done.append(self._count_of(begun).done)
        end(self, name)

    monkeypatch.setattr(Forecast, "end", noting)
    simulate_sites(sites(parts), model=Net, methods="auto,fedavg", rounds=10, **CODES[code])
    assert sum(expected) == pytest.approx(sum(done), rel=0.15)


@pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
def test_a_line_shows_while_the_module_is_still_loading(monkeypatch):
    has_shown, lines = threading.Event(), []
    monkeypatch.setattr(of_calls, "FIRST_LINE", 0)
    monkeypatch.setattr(of_calls, "tell", lambda line: (lines.append(line), has_shown.set()))

    def slow_to_load():
        assert has_shown.wait(30)
        return Net()

    simulate_sites(
        sites(), model=slow_to_load, methods="local", rounds=1, plan={"training.lr": 0.1}
    )
    assert lines[0].startswith("reading the data, and trying the model: 0:0")
