"""How a cluster is started: by the manual's commands, and by panmesh itself."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from simulations.engine import children
from simulations.running.ray_start import HEAD_COMMANDS, connected
from tests.simulations.running.own_project import CODE, make_project, results, write

# Only loopback is there, and every process ends with the namespace's first.
APART = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
needs_namespaces = pytest.mark.skipif(
    not all(map(shutil.which, ("ip", "unshare"))), reason="needs ip and unshare"
)


def manuals_commands() -> list[str]:
    page = (children.ROOT / "docs/reference/experiments.md").read_text(encoding="utf-8")
    section = page.partition("### Start two nodes")[2].partition("\n#")[0].replace("\\\n", "")
    return re.findall(r"^\$ (.*)", section.replace("10.0.0.1", "127.0.0.1"), re.MULTILINE)


def run_apart(
    lines: list[str], folder: Path, variables: dict[str, str]
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [*APART, "sh", "-ec", "\n".join(["ip link set lo up", *lines])], cwd=folder, check=False,
        env=os.environ | children.ONE_THREAD | variables, capture_output=True, text=True,
    )  # fmt: skip


@pytest.fixture
def safeguards() -> Iterator[dict[str, str]]:
    """The variables of `start_cluster`, with a path that is short enough for Ray's sockets."""
    pytest.importorskip("ray")
    with tempfile.TemporaryDirectory() as home:
        write(Path(home), {"ray_bootstrap_config.yaml": "{}\n"})
        yield {
            "HOME": home,
            "RAY_TMPDIR": home,
            "RAY_USAGE_STATS_ENABLED": "0",
            "RAY_USAGE_STATS_REPORT_URL": "",
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }


def test_the_hint_has_the_manuals_commands() -> None:
    assert manuals_commands()[:3] == [*HEAD_COMMANDS]


def test_a_head_of_our_own_finds_the_file_and_the_users_home_gets_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(tmp_path, {".cache/model": "weights"})
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    seen: dict[str, str] = {}
    ray = SimpleNamespace(init=lambda *_, **__: seen.update(os.environ), shutdown=lambda: None)
    with connected(ray, "auto", {}):
        assert Path(seen["HOME"], "ray_bootstrap_config.yaml").read_text() == "{}\n"
        assert Path(seen["HOME"], ".cache/model").read_text() == "weights"
        assert Path.home() == tmp_path
    assert (seen["RAY_USAGE_STATS_ENABLED"], seen["RAY_USAGE_STATS_REPORT_URL"]) == ("0", "")
    assert {path.name for path in tmp_path.rglob("*")} == {".cache", "model"}


@pytest.mark.release
@pytest.mark.timeout(900)
@needs_namespaces
def test_the_manuals_head_runs_a_project_that_it_cannot_see(
    tmp_path: Path, safeguards: dict[str, str]
) -> None:
    project = make_project(tmp_path / "project")
    # Ray refuses `ray start --address` under the variable that keeps it to loopback.
    file, token, head, _second, *runs = manuals_commands()
    blind = f"cd /; mount -t tmpfs none {project}"
    small = "--num-cpus 2 --object-store-memory 100000000"
    script = [file, token, f"unshare --mount sh -ec '{blind}; {head} {small}'"]
    for number, run in enumerate(runs):
        script += [f"{run} --out there/{number}", f"{run.split('--ray')[0]} --out here/{number}"]
    done = run_apart(script, project, safeguards)
    assert done.returncode == 0, done.stderr
    there = results(project / "there")
    methods = sorted(run["method"] for run in there.values())
    assert methods == ["fedavg", "flower", "local", "random", "random"]
    assert there == results(project / "here")


@pytest.mark.release
@pytest.mark.timeout(600)
@needs_namespaces
@pytest.mark.parametrize("before", ["mkdir ~/.ray", HEAD_COMMANDS[1]], ids=["no token", "token"])
def test_without_a_cluster_one_is_started(
    tmp_path: Path, safeguards: dict[str, str], before: str
) -> None:
    words = f"simulate run measured.toml {CODE} --train own:step --out run --ray".split()
    done = run_apart([before, shlex.join(words)], make_project(tmp_path), safeguards)
    assert done.returncode == 0, done.stderr
    assert results(tmp_path)["run"]["score_mean"] > 0.8
