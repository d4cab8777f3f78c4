"""Up to fifty real processes, with the default time-outs and whatever else the machine is doing."""

import pytest

from simulations.experiments.bench.crowd import run_crowd


@pytest.mark.release
@pytest.mark.parametrize("n", [24, 50])
@pytest.mark.timeout(700)
def test_many_real_peers_equal_the_exact_laboratory(n, tmp_path):
    found = run_crowd(n, tmp_path, timeout=600)
    assert (found["rounds"], found["false_deaths"], found["same"]) == (10 * n, 0, True)
    assert found["precision"] >= 0.95
