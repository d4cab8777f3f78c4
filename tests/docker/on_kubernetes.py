"""`make kubernetes`. No other run collects this file, since it uses the cluster of kubectl."""

import json
import os
import subprocess
import time

import pytest
from safetensors.numpy import load_file

from peer.storage.checkpoint import USABLE
from peer.storage.runs.merging import merge
from peer.storage.runs.rows import read_metrics
from tests.support.cluster import Namespace
from tests.support.compose import BUILD_SECONDS, ROOT, Project

NODE = "panmesh-bootstrap-0"
PEERS = [f"panmesh-peer-{index}" for index in range(6)]
PREDICT = """python -c "
import panmesh, patches
site = patches.samples($POD_INDEX)
model = panmesh.load_model('/state', model=patches.network)
scores = model.network()(patches.torch.tensor(site['x'][160:]).float())
print((scores.argmax(1).numpy() == site['y'][160:]).mean())
" """

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def image():
    """IMAGE, or else the image that Compose builds for the example, piped to the command LOAD."""
    subprocess.run(["kubectl", "get", "nodes"], check=True)
    if name := os.getenv("IMAGE"):
        return name if ":" in name.rpartition("/")[2] else f"{name}:latest"
    print("building the image")
    project = Project("panmesh-test")
    project.run("--env-file examples/project/compose.env build setup", timeout=BUILD_SECONDS)
    project.shell("docker tag panmesh panmesh-pods:test")
    if load := os.getenv("LOAD"):
        project.shell(f"docker save panmesh-pods:test | {load}", timeout=BUILD_SECONDS)
    return "panmesh-pods:test"


@pytest.fixture
def cluster(image, tmp_path):
    namespace = Namespace(tmp_path)
    print("\n" + namespace.kubectl("create", "namespace", namespace.name).strip())
    try:
        yield namespace
    finally:
        for pod in namespace.pods():
            (tmp_path / f"{pod}.log").write_text(namespace.kubectl("logs", pod, check=False))
        print(f"the pods' logs are in {tmp_path}")
        namespace.kubectl("delete", "namespace", namespace.name)


def warnings_in(cluster):
    lines = [line for pod in cluster.pods() for line in cluster.kubectl("logs", pod).splitlines()]
    return [line for line in lines if "warning" in line.lower()]


def test_eight_peers_finish_a_batch(cluster, image, tmp_path):
    cluster.apply("deploy/batch", image)
    succeeded = ("get", "job", "panmesh-peer", "--output=jsonpath={.status.succeeded}")
    cluster.until("eight peers have finished", lambda: cluster.kubectl(*succeeded) == "8")
    assert warnings_in(cluster) == []

    cluster.kubectl("cp", f"{NODE}:/states", "states")
    states = [tmp_path / "states" / f"peer-{index}" for index in range(8)]
    for index, state in enumerate(states):
        rounds = [(row.index, row.t) for row in read_metrics(state)]
        assert rounds == [(index, t) for t in range(1, 17)]
        assert load_file(state / f"models/peer-{index:03}.safetensors")
    summary = merge(states, tmp_path / "run")
    print(f"accuracy {summary['accuracy_mean']:.1%}, {summary['clusters_found']} clusters")
    assert summary["clusters_found"] == 2
    assert summary["accuracy_mean"] > 0.88
    print(f"the idle node takes {cluster.millicores(NODE):.1f} millicores")


def test_an_open_federation_loses_two_pods_and_gains_two(cluster, image):
    def rows_of(pod):
        whole_lines = cluster.shell(pod, "cat /state/metrics.jsonl").split("\n")[:-1]
        return [json.loads(line) for line in whole_lines]

    def round_of(pod):
        return max((row["t"] for row in rows_of(pod)), default=0)

    def key_of(pod):
        return cluster.shell(pod, "sha256sum /state/identity.pem")

    def holders():
        return json.loads(cluster.shell(NODE, "cat /state/registry.json"))["holders"]

    cluster.apply("examples/project", image)
    first = PEERS[:4]
    cluster.until("four peers train", lambda: all(round_of(pod) >= 2 for pod in first))
    assert warnings_in(cluster) == []
    keys, members = [*map(key_of, first)], holders()
    before = {pod: rows_of(pod) for pod in first}
    cut = before[PEERS[1]][-1]["t"]
    cluster.kubectl("delete", "pod", PEERS[1], NODE, "--grace-period=1")
    cluster.tell(f"peer 1 and the node are deleted after round {cut}")
    reached = round_of(PEERS[0])
    cluster.until("peer 1 trains again", lambda: round_of(PEERS[1]) > reached + 1)
    cluster.kubectl("scale", "statefulset", "panmesh-peer", "--replicas=6")
    cluster.until(
        "six peers have a model",
        lambda: all(cluster.shell(pod, f"ls /state/{USABLE}") for pod in PEERS),
    )

    assert [*map(key_of, first)] == keys
    assert holders().items() > members.items()
    assert sorted(holders().values()) == [*range(6)]
    for index, pod in enumerate(PEERS):
        rows = rows_of(pod)
        assert {row["index"] for row in rows} == {index}
        # A row has its time, so a round that was done again would differ.
        kept = before.get(pod, [])
        assert rows[: len(kept)] == kept
        rounds = [row["t"] for row in rows]
        assert rounds == sorted(set(rounds))
        accuracy = float(cluster.kubectl("exec", pod, "--", "sh", "-c", PREDICT))
        print(f"{pod}: {len(rounds)} rounds up to {rounds[-1]}, accuracy {accuracy:.1%}")
        assert accuracy > 0.6
    cluster.kubectl("wait", "--for=condition=Ready", "pods", "--all", "--timeout=120s")
    cluster.check_containers()
    print(f"a peer with a round every 5 s takes {cluster.millicores(PEERS[0]):.1f} millicores")

    slow_down(cluster)
    last = round_of(PEERS[0])
    print(f"an idle peer takes {cluster.millicores(PEERS[0]):.1f} millicores")
    assert round_of(PEERS[0]) <= last + 1


def slow_down(cluster):
    """Give the open federation a pace of ten minutes, and let it come to rest."""
    maps = cluster.kubectl("get", "configmaps", "--output=name").split()
    (name,) = [name for name in maps if "panmesh-plan" in name]
    plan = (ROOT / "examples/project/plan.toml").read_text().replace('"5s"', '"10m"')
    cluster.kubectl("patch", name, "--patch", json.dumps({"data": {"plan.toml": plan}}))
    for pods in ("statefulset/panmesh-bootstrap", "statefulset/panmesh-peer"):
        cluster.kubectl("rollout", "restart", pods)
        cluster.kubectl("rollout", "status", pods)
    cluster.tell("all pods have restarted with another pace")
    time.sleep(60)
