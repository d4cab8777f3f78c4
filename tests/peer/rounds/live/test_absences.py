"""Real processes keep their common models through a stopped site, and through a suspended one."""

import signal
import time

import pytest

from bootstrap.tickets.directory import Addresses, FederationDirectory
from peer.storage.checkpoint import USABLE
from peer.storage.state import stored_spent
from peer.storage.sums import HELD
from simulations.running.launcher import free_port
from tests.support.invited import Terminal
from tests.support.simulator import tables
from tests.support.simulator.world import short_plan

FITTED = "fitted the common models among"


def write(terminal, name, rows):
    tables.write(terminal.folder / f"{name}.csv", tables.text_of(tables.rows_of(name, rows)))


def start(terminal, rows, **wishes):
    plan = short_plan(terminal.folder, wishes, {"pace": 2, "renew": 2, "min_peers": len(rows)})
    listen = Addresses(listen=f"127.0.0.1:{free_port()}")
    directory = FederationDirectory.found(terminal.folder / "node", plan, listen)
    terminal.start("node", "bootstrap", "--state", "node")
    for name, count in rows.items():
        write(terminal, name, count)
        joining = "--bootstrap", directory.invite(name, 600).text(), "--data", f"{name}.csv"
        terminal.start(name, "peer", "--state", name, *joining)


@pytest.mark.release
def test_new_rows_wait_for_the_largest_site(tmp_path):
    with Terminal(tmp_path) as terminal:
        start(terminal, {"a": 120, "b": 120, "c": 120, "large": 600})
        terminal.wait(lambda: all(f"{FITTED} 4" in terminal.log(name) for name in "abc"), 240)
        held = (tmp_path / "a" / HELD).read_bytes()
        terminal.stop("large")
        write(terminal, "a", 124)
        terminal.wait(lambda: "a new fit waits for large" in terminal.log("a"))
        assert (tmp_path / "a" / HELD).read_bytes() == held
        terminal.start("large", "peer", "--state", "large")
        terminal.wait(lambda: terminal.log("a").count(f"{FITTED} 4") == 2, 240)


@pytest.mark.ci
def test_a_suspended_site_wastes_no_epsilon(tmp_path):
    def paid():
        return sum(spent.steps for spent in stored_spent(tmp_path / "c"))

    with Terminal(tmp_path) as terminal:
        start(terminal, dict.fromkeys("abc", 300), epsilon=4.0)
        terminal.wait(paid, 240)
        sleeper = terminal.running["c"]
        sleeper.send_signal(signal.SIGSTOP)
        while paid() < 15:  # in short steps, or the fit would be over at the next look
            sleeper.send_signal(signal.SIGCONT)
            time.sleep(0.01)
            sleeper.send_signal(signal.SIGSTOP)
        terminal.wait((tmp_path / "a" / HELD).exists)
        assert FITTED not in terminal.log("a")
        sleeper.send_signal(signal.SIGCONT)
        terminal.wait(lambda: all(FITTED in terminal.log(name) for name in "abc"))
        assert paid() <= 42  # of 40 sums, only those under way were bought twice
        terminal.wait((tmp_path / "a" / USABLE).exists)
        done = terminal.run(
            "peer", "export", "--out", "common.safetensors", "--common", "--state", "a"
        )
        assert "sums of 3 sites" in " ".join((done.stdout + done.stderr).split())
