"""Ray clusters as they are set up: a head without cores, few GPUs, other builds, ray://."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pytest

from peer.errors import UserError, install
from peer.plan import Plan
from peer.system.children import python_command
from simulations.engine import children
from simulations.running import ray_node
from simulations.running.launcher import free_port
from simulations.running.maker import ComputeOptions
from simulations.running.ray_cluster import RayCluster, RayOptions
from simulations.running.ray_shards import sharded_engine
from tests.simulations.running.own_project import write

PLAN = Plan(n=4, rounds=2, matching={"l": 2, "k": 1}, partition={"train_per_peer": 20})
STORE = 100_000_000
CLIENT_PORT = free_port()
OWN_MODULES = {
    "patient.py": "from peer.matching.registry import method\nfrom helper import Base\n\n"
    "@method('patient')\nclass Patient(Base):\n    pass\n",
    "helper.py": "from loose.base import Random as Base\nimport whole\n",
    "loose/base.py": "from peer.matching.rivals.baselines import Random\n",
    "whole/__init__.py": "",
    "whole/words.txt": "",
}


@pytest.fixture(scope="module")
def cluster(start_cluster: Callable[..., Any]) -> Any:
    """A head without cores, and a node with two cores."""
    made = start_cluster(num_cpus=0, ray_client_server_port=CLIENT_PORT)
    made.add_node(num_cpus=2, object_store_memory=STORE)
    return made


def refusal(call: Callable[..., Any], *arguments: Any) -> str:
    with pytest.raises(UserError) as raised:
        call(*arguments)
    return f"{raised.value.message}: {raised.value.hint}"


@pytest.mark.ci
def test_shards_are_as_many_as_fit_and_nodes_may_have_another_build(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ray_node, "version", lambda name: f"{version(name).split('+')[0]}+rocm")
    with RayCluster(RayOptions(cluster.address, cores=2)) as ray:
        assert len(ray.nodes()) == 1
        said = refusal(sharded_engine, ray, PLAN, ComputeOptions(), 2)
        assert "room for 1 of 2 shards, each with 2 cores: give --ray-shards 1 or fewer" in said
    with RayCluster(RayOptions(cluster.address)) as ray:
        engine = sharded_engine(ray, PLAN, ComputeOptions())
        assert engine.samples == [20] * 4
        engine.close()
        monkeypatch.setattr(ray_node, "version", lambda _: "0.0.1+cpu")
        assert "this machine {'panmesh': '0.0.1'" in refusal(
            sharded_engine, ray, PLAN, ComputeOptions()
        )


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("client", "flags"),
    [(True, "--methods patient --import patient"), (False, "--methods local")],
    ids=["own modules by ray://", "no modules"],
)
def test_nodes_get_the_users_modules_and_never_a_peer_py(
    cluster: Any, tmp_path: Path, client: bool, flags: str
) -> None:
    namesakes = {f"{name}.py": "raise SystemExit('it ran')" for name in children.NAMES}
    write(tmp_path, OWN_MODULES | namesakes | {"plan.toml": PLAN.to_toml()})
    address = f"ray://127.0.0.1:{CLIENT_PORT}" if client else cluster.address
    words = ["compare", "plan.toml", "--no-baseline", *flags.split(), "--ray", address]
    done = subprocess.run(
        [*python_command("simulations"), *words], env=children.environment(), cwd=tmp_path,
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    assert flags.split()[1] in done.stdout


@pytest.mark.ci
def test_a_lack_of_gpus_is_named_and_a_cluster_that_scales_up_is_waited_for(cluster: Any) -> None:
    """Ray counts GPUs that a node declares; none is needed for that."""
    with RayCluster(RayOptions(cluster.address, gpus=1, wait=0.1)) as ray:
        said = refusal(ray.check_resources)
    assert said.startswith("no node of the cluster has 1 GPUs: leave out --device cuda; --ray-wait")

    with RayCluster(RayOptions(cluster.address, gpus=1, wait=100)) as ray:

        def demands() -> list[Any]:
            groups = ray.ray.util.placement_group_table().values()
            return [group["bundles"] for group in groups if group["state"] != "REMOVED"]

        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(ray.check_resources)
            while not demands() and not waiting.done():
                time.sleep(0.05)
            assert demands() == [{0: {"CPU": 1, "GPU": 1}}]
            cluster.add_node(num_cpus=4, num_gpus=1, object_store_memory=STORE)
            waiting.result()
        assert demands() == []

    with RayCluster(RayOptions(cluster.address, gpus=1)) as ray:
        said = refusal(sharded_engine, ray, PLAN, ComputeOptions(), 4)
    assert "room for 1 of 4 shards, each with 1 cores and 1 GPUs" in said


@pytest.mark.parametrize("address", ["ray://127.0.0.1:1", "auto"])
def test_without_rays_client_the_message_says_so(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("ray")
    monkeypatch.setenv("RAY_ADDRESS", "ray://127.0.0.1:1")
    monkeypatch.setitem(sys.modules, "grpc", None)
    said = refusal(RayCluster(RayOptions(address)).__enter__)
    assert said == f"ray://127.0.0.1:1 needs Ray's client, which is not installed: {install('ray')}"
