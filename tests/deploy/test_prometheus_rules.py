"""deploy/prometheus: promtool takes it, its metrics exist, and a real Prometheus scrapes peers."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from simulations.running.launcher import free_port
from tests.support.live_federation import Start, finished, small

FOLDER = Path(__file__).parents[2] / "deploy" / "prometheus"
PROMTOOL, PROMETHEUS = shutil.which("promtool"), shutil.which("prometheus")
SERVED = {
    "panmesh_live", "panmesh_ready", "panmesh_round", "panmesh_done", "panmesh_accuracy",
    "panmesh_peers_known", "panmesh_peers_left_out", "panmesh_messages_total", "panmesh_score",
    "panmesh_wire_bytes_total", "panmesh_faults_total", "panmesh_loop_lag_seconds_bucket",
}  # fmt: skip
"""test_prometheus.py and the real scrape below hold peers to these names."""


@pytest.mark.skipif(PROMTOOL is None, reason="there is no promtool")
@pytest.mark.parametrize(
    "arguments",
    [
        ["check", "rules", "alerts.yml", "recording.yml"],
        ["check", "config", "prometheus.yml"],
        ["test", "rules", "tests.yml"],
    ],
    ids=" ".join,
)
def test_promtool_takes_it(arguments: list[str]) -> None:
    done = subprocess.run(
        ["promtool", *arguments], cwd=FOLDER, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_rules_and_dashboard_name_metrics_that_there_are() -> None:
    recorded = set(re.findall(r"record: (\S+)", (FOLDER / "recording.yml").read_text()))
    dashboard = json.loads((FOLDER / "dashboard.json").read_text())
    texts = [(FOLDER / name).read_text() for name in ("recording.yml", "alerts.yml")]
    texts += [target["expr"] for panel in dashboard["panels"] for target in panel["targets"]]
    used = set(re.findall(r"\bpanmesh[_:][a-z0-9_:]+", "\n".join(texts)))
    assert used <= SERVED | recorded
    assert {name for name in used if ":" in name} <= recorded


def ask(port: int, query: str) -> list[dict[str, Any]]:
    """Return what a Prometheus answers to a query."""
    url = f"http://127.0.0.1:{port}/api/v1/query?" + urllib.parse.urlencode({"query": query})
    with urllib.request.urlopen(url, timeout=5) as answer:
        found: list[dict[str, Any]] = json.load(answer)["data"]["result"]
    return found


def eventually(port: int, query: str) -> list[dict[str, Any]]:
    for _ in range(120):
        try:
            if found := ask(port, query):
                return found
        except OSError:
            pass
        time.sleep(0.5)
    raise AssertionError(f"no value of {query}")


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.skipif(PROMETHEUS is None, reason="there is no prometheus")
def test_a_real_prometheus_scrapes_peers_and_records(federation: Start, tmp_path: Path) -> None:
    for file in FOLDER.glob("*.yml"):
        text = file.read_text().replace("15s", "1s")
        (tmp_path / file.name).write_text(text)
    ports = [free_port() for _ in range(4)]
    targets = [{"targets": [f"127.0.0.1:{port}" for port in ports]}]
    (tmp_path / "peers.json").write_text(json.dumps(targets))
    flags = {i: ["--metrics", f"127.0.0.1:{port}"] for i, port in enumerate(ports)}
    run = federation(small(rounds=1000), one_peer_flags=flags)
    run.wait_for(lambda: min(map(finished, run.peers)) >= 2, 120)
    port = free_port()
    server = subprocess.Popen(
        [
            "prometheus", "--config.file", "prometheus.yml", "--storage.tsdb.path", "data",
            "--web.listen-address", f"127.0.0.1:{port}",
        ],
        cwd=tmp_path, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    )  # fmt: skip
    try:
        (scraped,) = eventually(port, "panmesh:peers:scraped == 4")
        assert scraped["metric"]["job"] == "panmesh"
        (mean,) = eventually(port, "panmesh:accuracy:mean")
        assert 0 < float(mean["value"][1]) <= 1
        assert eventually(port, "panmesh:wire_bytes:rate5m > 0")
        assert eventually(port, "panmesh:loop_lag:p99 >= 0")
        for name in SERVED - {"panmesh_faults_total"}:  # of which a good federation has none
            assert eventually(port, name), name
        assert not ask(port, 'ALERTS{alertstate="firing"}')
    finally:
        server.terminate()
        server.wait(20)
