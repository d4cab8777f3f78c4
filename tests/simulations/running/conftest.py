"""Ray clusters that talk to nothing beyond loopback."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

# Ray reads it once, when it is imported: nodes then take the loopback address.
os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"


@pytest.fixture(scope="module")
def start_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Any]]:
    """Yield a function that starts a cluster, given the options of its head."""
    cluster_utils = pytest.importorskip("ray.cluster_utils")
    home = tmp_path_factory.mktemp("home")
    # Without this file a head asks the clouds' metadata addresses, with statistics off, too.
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")
    with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
        patch.setenv("HOME", str(home))
        patch.setenv("RAY_USAGE_STATS_ENABLED", "0")
        patch.setenv("RAY_USAGE_STATS_REPORT_URL", "")  # or it reports that they are off

        def start(**head: Any) -> Any:
            head |= {"object_store_memory": 100_000_000, "include_dashboard": False}
            made = cluster_utils.Cluster(initialize_head=True, head_node_args=head)
            stack.callback(made.shutdown)
            return made

        yield start
