"""A scenario whose peers each have a network namespace, from its start to its end."""

from __future__ import annotations

from pathlib import Path

import pytest

from simulations.running.maker import ComputeOptions
from simulations.scenarios.run_scenario import Isolation, run_real, run_scenario
from tests.simulations.scenarios.real.test_namespaces import left, needs_root
from tests.simulations.scenarios.real.test_processes import check_equal, make_scenario


@pytest.mark.ci
@needs_root
def test_peers_in_namespaces_learn_what_those_of_the_virtual_network_do(tmp_path: Path) -> None:
    links = {"links": {"latency": 0.02, "bandwidth": 10}}
    scenario = make_scenario([], links, n=3, rounds=3, matching={"l": 2, "k": 1})
    real = run_real(scenario, tmp_path / "real", isolation=Isolation.NAMESPACES)
    virtual = run_scenario(
        scenario, tmp_path / "virtual", compute=ComputeOptions(exact=True), workers=0
    )
    check_equal(tmp_path / "real", tmp_path / "virtual")
    assert real["bytes_received"] == virtual["bytes_received"] > 0
    assert left() == []
