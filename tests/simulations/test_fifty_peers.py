"""Fifty real processes, with the default time-outs and whatever else the machine is doing."""

import pytest

from simulations.experiments.bench.crowd import run_crowd


@pytest.mark.ci
@pytest.mark.timeout(700)
def test_fifty_real_peers_equal_the_exact_laboratory(tmp_path):
    found = run_crowd(50, tmp_path, timeout=600)
    assert (found["rounds"], found["false_deaths"], found["same"]) == (500, 0, True)
    assert found["precision"] >= 0.95
