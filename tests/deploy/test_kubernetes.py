"""The Kubernetes manifests: valid objects, documented, with arguments and probes that work."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from peer.plan import Plan
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import free_port

yaml = pytest.importorskip("yaml")
ROOT = Path(__file__).parents[2]
BASE = ROOT / "deploy" / "kubernetes"
EXAMPLE = ROOT / "examples/project"
VERSIONS = ("1.30", "1.37")

Manifest = dict[str, Any]


def read(folder: Path) -> list[Manifest]:
    """Return the objects in the files of a folder, as they stand."""
    files = [file for file in folder.glob("*.yaml") if file.name != "kustomization.yaml"]
    return [found for file in files for found in yaml.safe_load_all(file.read_text())]


def build(folder: Path) -> list[Manifest]:
    """Return what kustomize makes of a folder."""
    if shutil.which("kubectl") is None:
        pytest.skip("no kubectl")
    made = subprocess.run(
        ["kubectl", "kustomize", str(folder)], capture_output=True, text=True, check=True
    )
    return list(yaml.safe_load_all(made.stdout))


@pytest.fixture
def with_prometheus(tmp_path: Path) -> Path:
    shutil.copytree(BASE, tmp_path / "base")
    file = tmp_path / "base" / "kustomization.yaml"
    file.write_text(file.read_text().replace("# components:\n#   -", "components:\n  -"))
    return tmp_path / "base"


def named(manifests: list[Manifest], kind: str, name: str) -> Manifest:
    (found,) = (own for own in manifests if (own["kind"], own["metadata"]["name"]) == (kind, name))
    return found


def container(manifests: list[Manifest], name: str) -> Manifest:
    spec = named(manifests, "StatefulSet", f"panmesh-{name}")["spec"]["template"]["spec"]
    (found,) = spec["containers"]
    assert isinstance(found, dict)
    return found


@pytest.mark.parametrize("version", VERSIONS)
def test_the_files_are_valid(version: str) -> None:
    validator = pytest.importorskip("kubernetes_validate")
    for manifest in read(BASE) + read(BASE / "prometheus"):
        validator.validate(manifest, version, strict=True)


@pytest.mark.parametrize("version", VERSIONS)
def test_what_kustomize_builds_is_valid(version: str, with_prometheus: Path) -> None:
    validator = pytest.importorskip("kubernetes_validate")
    plain, measured = build(BASE), build(with_prometheus)
    for manifest in plain + measured + build(ROOT / "deploy/batch") + build(EXAMPLE):
        validator.validate(manifest, version, strict=True)
    assert len(measured) == len(plain) + 1
    pod = named(measured, "StatefulSet", "panmesh-peer")["spec"]["template"]
    assert pod["metadata"]["annotations"]["prometheus.io/port"] == "9100"
    assert "--metrics=0.0.0.0:9100" in container(measured, "peer")["args"]


def test_every_object_and_every_thing_to_change_is_documented() -> None:
    text = (ROOT / "docs" / "guides/containers.md").read_text(encoding="utf-8")
    documented = set(re.findall(r"`([A-Z]\w+/panmesh[\w-]*)`", text))
    there = {
        f"{own['kind']}/{own['metadata']['name']}" for own in read(BASE) + read(BASE / "prometheus")
    }
    secrets = {
        f"Secret/{volume['secret']['secretName']}"
        for own in read(BASE)
        if own["kind"] == "StatefulSet"
        for volume in own["spec"]["template"]["spec"]["volumes"]
        if "secret" in volume
    }
    generated = {"ConfigMap/panmesh-plan", "ConfigMap/panmesh-settings"}
    of_batch = {"Job/panmesh-peer", "PersistentVolumeClaim/panmesh-states"}
    assert documented == there | secrets | generated | of_batch
    files = {file.name for file in BASE.iterdir() if file.is_file()}
    told = set(re.findall(r"`([\w-]+\.(?:yaml|toml))`", text))
    assert {"plan.toml", "peers.yaml", "bootstrap.yaml", "kustomization.yaml"} <= told & files


def test_the_plan_is_of_as_many_peers_as_there_are() -> None:
    peers = named(read(BASE), "StatefulSet", "panmesh-peer")
    assert Plan.load(BASE / "plan.toml").n == peers["spec"]["replicas"]


def test_the_manual_makes_a_batch_of_an_overlay(tmp_path):
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    shutil.copytree(EXAMPLE, tmp_path / "examples/mine")
    page = (ROOT / "docs/guides/containers.md").read_text(encoding="utf-8")
    section = page.partition("\n## Kubernetes\n")[2]
    text = section.partition("```yaml\n")[2].partition("```")[0]
    (tmp_path / "examples/batch").mkdir()
    (tmp_path / "examples/batch/kustomization.yaml").write_text(text)
    job = named(build(tmp_path / "examples/batch"), "Job", "panmesh-peer")["spec"]
    assert job["completions"] == job["parallelism"] == 4
    pod = job["template"]["spec"]
    (peer,), (fetch,) = pod["containers"], pod["initContainers"]
    assert [own["name"] for own in peer["volumeMounts"] if "subPathExpr" in own] == ["state"]
    assert "job-completion-index" in str(peer["env"])
    assert fetch["image"] == peer["image"]


def test_the_demo_leaves_one_of_two_cores_to_the_cluster():
    def millicores(name):
        return int(container(read(BASE), name)["resources"]["requests"]["cpu"].removesuffix("m"))

    assert 8 * millicores("peer") + millicores("bootstrap") <= 1000


def test_containers_may_do_no_more_than_they_must() -> None:
    for own in read(BASE):
        if own["kind"] == "StatefulSet":
            pod = own["spec"]["template"]["spec"]
            assert pod["securityContext"]["runAsNonRoot"]
            assert not pod["automountServiceAccountToken"]
            for each in pod["containers"] + pod.get("initContainers", []):
                assert each["securityContext"]["readOnlyRootFilesystem"]
                assert not each["securityContext"]["allowPrivilegeEscalation"]
                assert each["securityContext"]["capabilities"] == {"drop": ["ALL"]}
                assert each["resources"]["limits"]["memory"]


@pytest.mark.parametrize("name", ["panmesh-bootstrap", "panmesh-peer"])
def test_the_kubelet_adds_no_settings_and_opens_no_keys(name: str) -> None:
    pod = named(read(BASE), "StatefulSet", name)["spec"]["template"]["spec"]
    assert pod["enableServiceLinks"] is False
    assert pod["securityContext"]["fsGroupChangePolicy"] == "OnRootMismatch"


@pytest.mark.ci
def test_a_federation_runs_with_the_arguments_and_probes_of_the_manifests(tmp_path: Path) -> None:
    """Two peers of real processes; a finished one stays, and its probes still succeed."""
    manifests, port = read(BASE), free_port()
    plan = Plan.load(BASE / "plan.toml").model_copy(update={"n": 2, "rounds": 2})
    plan = plan.model_copy(update={"method": "random"})
    (tmp_path / "plan.toml").write_text(plan.to_toml())
    subprocess.run(
        [sys.executable, "-m", "peer", "federation", "new", str(tmp_path / "federation.toml")],
        check=True, capture_output=True,
    )  # fmt: skip

    def here(text: str, state: str) -> str:
        for there, own in {
            "/plan/plan.toml": "plan.toml", "/federation/federation.toml": "federation.toml",
            "/authority/bootstrap.pem": "bootstrap.pem", "/state": state,
        }.items():  # fmt: skip
            text = text.replace(there, str(tmp_path / own))
        text = text.replace("panmesh-bootstrap:7700", f"127.0.0.1:{port}")
        text = text.replace("0.0.0.0:7700", f"127.0.0.1:{port}")
        return text.replace("0.0.0.0:7701", "127.0.0.1:0")

    def variables(state):
        settings = re.findall(r"^(\w+)=(.*)", (BASE / "settings.env").read_text(), flags=re.M)
        return os.environ | {name: here(value, state) for name, value in settings}

    def start(name, state):
        own = container(manifests, name)
        words = [word.replace("$(POD_INDEX)", state[1:]) for word in own["command"] + own["args"]]
        command = [sys.executable, "-m", *words]
        return subprocess.Popen(command, env=variables(state), stderr=subprocess.PIPE, text=True)

    def healthy(name: str, probe: str, state: str) -> bool:
        parts = container(manifests, name)[probe]["exec"]["command"]
        asked = [part.replace("/opt/panmesh", str(ROOT / "deploy/image")) for part in parts]
        return subprocess.run(asked, env=variables(state), check=False).returncode == 0

    processes = [start("bootstrap", "boot"), start("peer", "p1"), start("peer", "p0")]
    try:
        for process in processes[1:]:
            assert process.stderr is not None
            for line in process.stderr:
                if "waits for SIGTERM" in line:
                    break
            else:
                pytest.fail("a peer ended without a word")
        assert healthy("bootstrap", "livenessProbe", "boot")
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            assert healthy("peer", probe, "p0")
        assert all(process.poll() is None for process in processes)
    finally:
        for process in processes:
            process.terminate()
        codes = [process.wait(30) for process in processes]
    assert codes[1:] == [0, 0]
    assert [read_metrics(tmp_path / state)[0].index for state in ("p0", "p1")] == [0, 1]
