"""Over thousands of open rounds, a device's memory and disk level off."""

import json
from contextlib import suppress

import psutil
import pytest

from simulations.running.launcher import free_port
from tests.support.invited import Terminal, write_site

NAMES = ("north", "south", "west")


def size_of(folder):
    total = 0
    for file in folder.rglob("*"):
        with suppress(FileNotFoundError):  # replaced meanwhile
            total += file.stat().st_size
    return total


@pytest.mark.release
def test_memory_and_disk_level_off(tmp_path):
    with Terminal(tmp_path) as terminal:
        listen = f"127.0.0.1:{free_port()}"
        terminal.run(
            "bootstrap", "init", "fed", "--label", "state", "--pace", "0", "--listen", listen
        )
        terminal.start("fed", "bootstrap", "--state", "fed")
        for i, name in enumerate(NAMES):
            ticket = terminal.run("bootstrap", "invite", name).stdout.strip()
            data = write_site(tmp_path / f"{name}.csv", i, 150)
            terminal.start(name, "peer", "--bootstrap", ticket, "--data", data, "--state", name)
        health, peaks = tmp_path / "north" / "health.json", {}

        def look():
            """Note the peaks of each thousand rounds."""
            t = json.loads(health.read_text())["status"]["finished"] if health.exists() else 0
            for name, own in terminal.running.items():
                process = psutil.Process(own.pid)
                now = (process.memory_info().rss, size_of(tmp_path / name), process.num_fds())
                peaks[name, t // 1000] = tuple(map(max, now, peaks.get((name, t // 1000), now)))
            return t >= 5000

        terminal.wait(look, 3000)
    for name in ("fed", *NAMES):
        print(name, *(peaks[name, thousand] for thousand in range(5)), sep="\n  ")
        (memory, disk, files), early = peaks[name, 4], peaks[name, 2]
        assert memory < 1.02 * early[0]
        assert disk < 1.1 * early[1] + 20_000
        assert files <= early[2] + 8
