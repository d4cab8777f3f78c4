"""docker-compose.yml as it stands: eight containers form a federation and find their clusters."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
import tomli_w
from safetensors.numpy import load_file

from peer.storage.runs.merging import merge
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import free_port
from tests.support.compose import (
    BUILD_SECONDS,
    ROOT,
    RUN_SECONDS,
    Project,
    compose_command,
    documented,
    inspect,
    said_by,
    table,
    warnings_at_start,
)
from tests.support.live_federation import wait_for
from tests.support.own_folder import write_folder

PEERS = 8

pytestmark = [
    pytest.mark.release,
    pytest.mark.docker,
    pytest.mark.timeout(BUILD_SECONDS + RUN_SECONDS + 120),
]


def shares(summary: dict[str, float], *keys: str) -> list[str]:
    return [f"{100 * summary[key]:.1f}" for key in keys]


@pytest.mark.ci
def test_the_example_of_the_readme_from_no_image_to_results(
    project: Project, tmp_path: Path
) -> None:
    # By force: containers of a run that was cut off may still name the image.
    subprocess.run(["docker", "rmi", "--force", "panmesh"], capture_output=True, check=False)
    assert not subprocess.check_output(["docker", "images", "--quiet", "panmesh"])
    up = documented("README.md", "--env-file")
    output = project.shell(up, timeout=BUILD_SECONDS + RUN_SECONDS)
    assert [state["ExitCode"] for state in project.states("peer")] == [0] * 4, output[-5000:]
    assert "4 of 4 peers have finished 30 rounds" in output
    mean = next(row for row in table(output) if row[0] == "mean")
    assert float(mean[1]) > 80
    assert "2 groups" in output
    assert warnings_at_start(output) == []
    models = models_in(copied_states(project, tmp_path))
    for index in range(4):
        tensors = load_file(models[f"peer-{index:03}.safetensors"])
        assert tensors["0.weight"].shape == (8, 1, 3, 3)


@pytest.mark.ci
def test_the_demo_finds_its_clusters(image: None, project: Project, tmp_path: Path) -> None:
    up = documented("docs/guides/containers.md", "# the demo")
    output = project.shell(up, timeout=RUN_SECONDS)
    for service in ("bootstrap", "peer"):
        codes = [state["ExitCode"] for state in project.states(service)]
        assert codes == [0] * (PEERS if service == "peer" else 1), output[-5000:]

    states = copied_states(project, tmp_path)
    summary = merge(states, tmp_path / "run")
    assert summary["finished"] == PEERS
    assert summary["precision"] == 1.0
    assert summary["clusters_found"] == 2
    assert summary["accuracy_mean"] > 0.88

    headings, *rows, mean, worst = table(output)
    assert headings == ["peer", "round", "accuracy", "precision"]
    assert [row[:2] for row in rows] == [[str(i), "16"] for i in range(PEERS)]
    assert mean == ["mean", *shares(summary, "accuracy_mean"), "1.00"]
    assert worst == ["worst", *shares(summary, "accuracy_worst"), "1.00"]
    project.shell(documented("docs/guides/containers.md", "/state/results.json"), folder=tmp_path)
    results = json.loads((tmp_path / "results.json").read_text())
    assert [results["peers"][row[0]]["accuracy"] for row in rows] == [
        pytest.approx(float(row[2]) / 100, abs=6e-4) for row in rows
    ]

    assert sorted(models_in(states)) == [f"peer-{i:03}.safetensors" for i in range(PEERS)]

    # What is finished stays so, also without its containers: the same keys, the same results, and
    # how to begin anew.
    project.run("down")
    again = project.run("up", "--scale", f"peer={PEERS}", timeout=RUN_SECONDS)
    assert "has finished before; to begin anew" in again
    assert table(again) == table(output)
    for before, after in zip(states, copied_states(project, tmp_path / "again"), strict=True):
        assert (after / "identity.pem").read_bytes() == (before / "identity.pem").read_bytes()


def test_an_own_module_learns_from_a_file_for_each_peer(
    image: None, project: Project, tmp_path: Path
) -> None:
    folder = write_folder(tmp_path / "mine", 3)
    (folder / "cfl.toml").write_text('method = "cfl"\nrounds = 3\n', encoding="utf-8")
    project.environment |= {
        "FOLDER": str(folder),
        "PLAN": str(folder / "cfl.toml"),
        "PANMESH_MODEL": "own_net:Net",
        "PANMESH_TRAIN": "own_net:step",
        "PANMESH_DATA": "site-{index}.npz",
    }
    output = project.run("up", "--scale", "peer=3", timeout=RUN_SECONDS)
    assert "3 of 3 peers have finished 3 rounds" in output
    assert "own step in round 2" in said_by("peer", output)
    worst = next(row for row in table(output) if row[0] == "worst")
    assert float(worst[1]) > 85
    models = models_in(copied_states(project, tmp_path))
    for index in range(3):
        tensors = load_file(models[f"peer-{index:03}.safetensors"])
        assert tensors["mine.0.weight"].shape == (16, 8)


@pytest.mark.parametrize("closed", [".", "own_sizes.py", "site-0.npz"])
def test_a_folder_that_cannot_be_read_ends_before_anything_starts(
    image: None, project: Project, tmp_path: Path, closed: str
) -> None:
    folder = tmp_path / "mine"
    project.environment |= {
        "FOLDER": str(folder),
        "PANMESH_MODEL": "own_net:Net",
        "PANMESH_DATA": "site-{index}.npz",
    }
    up = " ".join([*compose_command(), "up", "--scale", "peer=2"])
    assert "does not exist" in project.shell(up, expected=1)
    (write_folder(folder, 2) / closed).chmod(0o700)
    output = project.shell(up, expected=1)
    assert "chmod -R a+rX" in project.run("logs", "setup"), output
    assert all(state["Status"] == "created" for state in project.states("peer"))


def copied_states(project: Project, folder: Path) -> list[Path]:
    """Return copies of the peers' state directories."""
    folder.mkdir(exist_ok=True)
    project.shell(documented("docs/guides/containers.md", ":/states ."), folder=folder)
    return sorted((folder / "states").iterdir())


def models_in(states: list[Path]) -> dict[str, Path]:
    return {file.name: file for state in states for file in state.glob("models/*")}


@pytest.mark.parametrize("method", ["random", "fedavg"])
def test_a_federation_is_stopped_half_way_and_resumed(
    image: None, project: Project, tmp_path: Path, method: str
) -> None:
    rounds, plan = 400, tmp_path / "plan.toml"
    keys = {"rounds": rounds, "method": method, "model": "mlp", "data": "digits"}
    if method == "fedavg":  # the other plan leaves its n to --scale
        keys["n"] = 2
    plan.write_text(tomli_w.dumps(keys | {"partition": {"train_per_peer": 400}}))
    project.environment["PLAN"] = str(plan)
    project.run("up", "--detach", "--scale", "peer=2", timeout=RUN_SECONDS)

    def has_begun(container: str) -> bool:
        command = ["docker", "exec", container, "test", "-s", "/tmp/state/metrics.jsonl"]
        return not subprocess.run(command, capture_output=True, check=False).returncode

    peers = project.containers("peer")
    wait_for(lambda: all(map(has_begun, peers)), RUN_SECONDS)
    project.shell(documented("docs/guides/containers.md", "compose stop"))
    stopped = copied_states(project, tmp_path / "stopped")
    assert "finished" not in project.run("logs", "bootstrap")

    project.shell(documented("docs/guides/containers.md", "compose start"))
    output = project.shell(
        documented("docs/guides/containers.md", "logs --follow"), timeout=RUN_SECONDS
    )
    assert f"2 of 2 peers have finished {rounds} rounds" in output
    for before, after in zip(stopped, copied_states(project, tmp_path / "ended"), strict=True):
        assert (after / "identity.pem").read_bytes() == (before / "identity.pem").read_bytes()
        # A row has its time, so a round that was done again would differ. The stop may come
        # between the last row and its checkpoint.
        kept, rows = read_metrics(before)[:-1], read_metrics(after)
        assert len(kept) < rounds - 1
        assert rows[: len(kept)] == kept
        assert [row.t for row in rows] == [*range(1, rounds + 1)]

    project.run("down")
    output = project.run("up", "--scale", "peer=2", timeout=RUN_SECONDS)
    assert f"2 of 2 peers have finished {rounds} rounds" in output


def test_a_plan_that_cannot_be_run_ends_before_anything_starts(
    image: None, project: Project, tmp_path: Path
) -> None:
    plan = tmp_path / "plan.toml"
    project.environment["PLAN"] = str(plan)
    up = " ".join([*compose_command(), "up"])
    assert "does not exist" in project.shell(up, expected=1)
    assert not plan.exists()
    plan.write_text('n = 2\nmethod = "panm-gard"\n', encoding="utf-8")
    project.shell(up, expected=1)
    told = said_by("setup", project.run("logs", "setup"))
    assert [line for line in told if line.startswith("error")] == [
        "error: there is no method panm-gard"
    ]
    for service in ("bootstrap", "peer"):
        assert all(state["Status"] == "created" for state in project.states(service))


def test_own_data_a_coordinator_and_one_peer_too_many(
    image: None, project: Project, tmp_path: Path
) -> None:
    """Three are started for a plan of two: the third ends with an error, and the rest is done."""
    plan = {"n": 2, "rounds": 3, "method": "fedavg", "model": "mlp", "data": "own"}
    lines = [f"{key} = {json.dumps(value)}" for key, value in plan.items()]
    lines += ["[partition]", 'kind = "natural"', "clusters = 2"]
    (tmp_path / "plan.toml").write_text("\n".join(lines), encoding="utf-8")
    cells = [f"{i % 7},{i % 2},{'ab'[i // 2 % 2]}" for i in range(200)]
    (tmp_path / "all.csv").write_text("\n".join(["x,y,site", *cells]), encoding="utf-8")
    override = documented_override().replace("./data", str(tmp_path))
    (tmp_path / "override.yml").write_text(override, encoding="utf-8")
    for path in (tmp_path.parents[1], tmp_path.parent, tmp_path):
        path.chmod(0o755)
    project.environment["COMPOSE_FILE"] = f"{project.file}:{tmp_path / 'override.yml'}"
    project.environment["PLAN"] = str(tmp_path / "plan.toml")
    output = project.run("up", "--scale", "peer=3", timeout=RUN_SECONDS)
    assert sorted(state["ExitCode"] for state in project.states("peer")) == [0, 0, 2]
    rows = table(output)
    assert [row[:2] for row in rows] == [
        ["peer", "round"], ["0", "3"], ["1", "3"], ["mean", rows[3][1]], ["worst", rows[4][1]],
    ]  # fmt: skip
    # Each has its own site. With no cluster of two peers, there is no precision to print.
    assert rows[0] == ["peer", "round", "accuracy"]
    copied_states(project, tmp_path)
    states = [file.parent for file in tmp_path.glob("states/*/metrics.jsonl")]
    clusters = {(row.index, row.cluster) for state in states for row in read_metrics(state)}
    assert clusters == {(0, 0), (1, 1)}
    assert any("refuses" in line for line in said_by("peer", output))


def documented_override() -> str:
    """Return the first override file of the documentation."""
    page = (ROOT / "docs" / "guides/containers.md").read_text(encoding="utf-8")
    return page.partition("```yaml\n")[2].partition("```")[0]


def test_the_page_of_a_federation_of_containers(image: None, project: Project) -> None:
    up = documented("docs/guides/containers.md", "--profile web up")
    project.environment["PAGE_PORT"] = str(port := free_port())
    project.shell(up.replace("--build", "--detach"), timeout=RUN_SECONDS)

    def shows_the_plan() -> bool:
        with (
            suppress(OSError),
            urllib.request.urlopen(f"http://localhost:{port}/", timeout=5) as page,
        ):
            return f"{PEERS} peers (" in page.read().decode()
        return False

    wait_for(shows_the_plan, RUN_SECONDS)
    # It is served on the loopback of the machine alone.
    assert '"HostIp": "127.0.0.1"' in json.dumps(inspect(*project.containers("page")))


@pytest.mark.ci
def test_containers_are_contained(image: None, project: Project) -> None:
    project.run("up", "--detach", "--scale", "peer=1", timeout=RUN_SECONDS)
    wait_for(lambda: "at least 2 peers" in project.run("logs", "count"), RUN_SECONDS)
    for service in ("bootstrap", "peer"):
        (container,) = project.containers(service)
        report = inspect(container)
        host, config = report["HostConfig"], report["Config"]
        assert isinstance(host, dict)
        assert isinstance(config, dict)
        assert host["ReadonlyRootfs"]
        assert host["CapDrop"] == ["ALL"]
        assert host["SecurityOpt"] == ["no-new-privileges:true"]
        assert host["Memory"] > 0
        assert host["RestartPolicy"] == {"Name": "on-failure", "MaximumRetryCount": 3}
        assert config["User"] not in ("", "root", "0")
    tools = "sh -c 'command -v gcc cc make || true'"
    assert project.run("exec", "-T", "bootstrap", tools).strip() == ""
