"""What real devices move and write between two rounds of the default plan, by the kernel's count.

Each device has a network namespace whose only link leads to that of the node, so all are relayed.
"""

import json
import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import numpy as np
import pytest

from peer.storage.checkpoint import USABLE
from tests.releases.write_tickets import write_table

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(os.geteuid() or not shutil.which("ip"), reason="needs root and iproute2"),
]
NAMES = "abcd"
NODE = "192.0.2.254"
SECONDS = 480


def ip(command):
    return subprocess.run(["ip", *command.split()], check=True, capture_output=True).stdout


def namespace(name):
    return f"panmesh-rest-{os.getpid()}-{name}"


@contextmanager
def star():
    with ExitStack() as stack:
        for name in ("node", *NAMES):
            ip(f"netns add {namespace(name)}")
            stack.callback(ip, f"netns delete {namespace(name)}")
            ip(f"-n {namespace(name)} link set lo up")
        hub = namespace("node")
        for number, name in enumerate(NAMES, 1):
            device = namespace(name)
            ip(f"-n {hub} link add to-{name} type veth peer name uplink netns {device}")
            ip(f"-n {hub} address add {NODE} peer 192.0.2.{number} dev to-{name}")
            ip(f"-n {hub} link set to-{name} up")
            ip(f"-n {device} address add 192.0.2.{number} peer {NODE} dev uplink")
            ip(f"-n {device} link set uplink up")
        yield


@contextmanager
def federation(folder):
    """Start the node and the devices in their namespaces, and yield the devices' processes."""

    def start(name, command):
        arguments = ["ip", "netns", "exec", namespace(name), sys.executable, "-m", *command.split()]
        log = stack.enter_context((folder / f"{name}.log").open("a"))
        process = subprocess.Popen(arguments, cwd=folder, stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        founding = f"bootstrap init node --label state --min-peers 4 --listen {NODE}:7700"
        assert start("node", founding).wait() == 0
        for seed, name in enumerate(NAMES):
            write_table(folder / f"{name}.csv", seed, rows=200)
            invitation = f"bootstrap invite {name} --state node --out {name}.ticket"
            assert start("node", invitation).wait() == 0
        start("node", "bootstrap --state node")
        yield {
            name: start(name, f"peer --bootstrap {name}.ticket --data {name}.csv --state {name}")
            for name in NAMES
        }


def moved_and_written(name, process):
    link = json.loads(ip(f"-n {namespace(name)} -json -stats link show uplink"))[0]["stats64"]
    io = dict(line.split(": ") for line in Path(f"/proc/{process.pid}/io").read_text().splitlines())
    return link["rx"]["bytes"] + link["tx"]["bytes"], int(io["write_bytes"]), int(io["wchar"])


@pytest.mark.timeout(1500)
def test_a_resting_device_moves_3_and_writes_1_megabyte_an_hour_at_most(tmp_path):
    with star(), federation(tmp_path) as devices:
        while not all((tmp_path / name / USABLE).exists() for name in NAMES):
            assert all(process.poll() is None for process in devices.values())
            time.sleep(1)
        time.sleep(30)
        before = [moved_and_written(*device) for device in devices.items()]
        time.sleep(SECONDS)
        after = [moved_and_written(*device) for device in devices.items()]
    hourly = np.subtract(after, before) * 3600 / SECONDS / 1e6
    print(f"MB an hour on the wire, to the disk, and in calls of write:\n{hourly.round(2)}")
    assert (hourly <= [3, 1, 1]).all()
    assert hourly[:, 0].all()
