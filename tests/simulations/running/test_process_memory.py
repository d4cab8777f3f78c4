"""Real processes that cannot fit into memory are refused beforehand."""

from pathlib import Path

import pytest

from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.build import make_learner
from peer.plan import Plan
from peer.system import memory
from simulations.running import process_memory
from simulations.running.run import run_processes
from simulations.scenarios.run_scenario import run_real
from simulations.scenarios.spec.scenario import Scenario

PLAN = Plan(n=4, rounds=2, partition={"train_per_peer": 50, "test_per_peer": 30})


def test_a_refusal_leaves_an_earlier_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process_memory, "free_for_processes", lambda: 10**8)
    (tmp_path / "plan.toml").write_text(PLAN.to_toml())
    with pytest.raises(UserError, match="4 peers as real processes need at least"):
        run_processes(PLAN, tmp_path)
    with pytest.raises(UserError, match=r"at least 0\.6 GB of memory, and 0\.1 GB are free"):
        run_real(Scenario.model_validate({"name": "few", "plan": PLAN.model_dump()}), tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == ["plan.toml"]


def test_the_model_and_the_share_of_the_data_count() -> None:
    values = process_memory.COPIES * make_learner(PLAN, 0).manifest.size + (50 + 30) * 8 * 8
    assert process_memory.held_by_peer(PLAN, Sources()) == 4 * values


@pytest.mark.parametrize(
    ("line", "file"),
    [
        ("0::/", "memory.max"),
        ("0::/job/step", "job/memory.max"),
        ("4:memory:/job", "memory/job/memory.limit_in_bytes"),
    ],
)
def test_the_limit_of_a_cgroup_counts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, file: str
) -> None:
    monkeypatch.setattr(memory, "_CGROUPS", tmp_path)
    monkeypatch.setattr(memory, "_OWN_CGROUPS", tmp_path / "own")
    (tmp_path / "own").write_text(f"1:cpu:/\n{line}\n")
    (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / file).write_text("max\n")
    assert memory.free_for_processes() > 0
    (tmp_path / file).write_text("1000\n")
    assert memory.free_for_processes() == memory.free_memory() == 0
