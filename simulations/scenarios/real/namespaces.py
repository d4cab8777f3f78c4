"""A network namespace for every peer: veth pairs on a bridge, rates by tbf, partitions by nftables.

A peer behind NAT has a second namespace between itself and the bridge, its router.

Needs root and Linux. The bridge and its rules are in a namespace too, so that the machine's own
network and firewall are neither used nor changed, and removing the namespaces removes everything.
They are named after the process that made them: whoever runs next removes what a killed one left.
"""

from __future__ import annotations

import ipaddress
import json
import math
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Self

import psutil

from peer.errors import UserError
from peer.system.abilities import has_linux_kernel, is_root
from peer.system.children import KILL
from simulations.scenarios.spec.devices import Nat

TOOLS = ("ip", "tc", "nft")
_NAME = re.compile(r"panmesh-(\d+)-")
"""How names of namespaces begin: with the id of the process that made them."""
NETWORK = ipaddress.ip_network("10.203.0.0/24")
"""Nobody outside the namespaces sees it, so it may be the same for all runs."""
MOST_PEERS = 250
QUEUE_SECONDS = 0.5
"""Longest that a packet waits for its turn before it is dropped, as a home router may have it."""
ROUTER = "192.168.1.1"
BEHIND = "192.168.1.2"
"""Every router has the same network behind it, as real ones do."""


class Namespaces:
    """n namespaces for peers, and one for the bridge between them, where a bootstrap node can run.

    A context manager that removes them whatever happens. `host` is the bridge's address,
    `addresses` [n] are the peers', or their routers' where `nats` [n] name one. Raises UserError
    where namespaces cannot be made.
    """

    def __init__(self, n: int, nats: Sequence[Nat] = ()) -> None:
        check_possible(n)
        self._nats = {i: nat for i, nat in enumerate(nats) if nat != "none"}
        if self._nats and shutil.which("sysctl") is None:
            raise UserError("routers need the command sysctl", "the package procps has it")
        self._n = n
        self._owner = os.getpid()
        self.host, *self.addresses = map(str, islice(NETWORK.hosts(), n + 1))

    def command(self, i: int | None, command: Sequence[str]) -> list[str]:
        """Return the command that runs `command` in peer i's namespace (None: the bridge's)."""
        return ["ip", "netns", "exec", self._namespace(i), *command]

    def limit(self, i: int, up: float, down: float) -> None:
        """Let peer i send and receive so many bytes a second, infinite for no limit."""
        self._shape(i, "eth0", up)
        self._shape(None, f"port{i}", down)

    def cut_open(self, i: int) -> None:
        """Let peer i's way to the bridge end in its two `taps_of`, between which a process must
        then pass the packets."""
        ip, (near, far) = ["ip", "-n", self._namespace(None)], taps_of(i)
        _run([*ip, "link", "add", f"way{i}", "up", "type", "bridge"])
        for tap in (near, far):
            _run([*ip, "tuntap", "add", tap, "mode", "tap"])
        for device, bridge in ((f"port{i}", f"way{i}"), (near, f"way{i}"), (far, "bridge")):
            _run([*ip, "link", "set", device, "master", bridge, "up"])

    def part(self, sides: Sequence[int]) -> None:
        """Drop what would go between peers of different sides [n], and between the bridge's own
        address and those that are not on the side of peer 0."""
        between, to_bridge = "", ""
        for side in sorted(set(sides)):
            ports = ", ".join(f"port{i}" for i in range(self._n) if sides[i] == side)
            between += f"iifname {{ {ports} }} oifname != {{ {ports} }} drop\n"
            if side != sides[0]:
                to_bridge += f"iifname {{ {ports} }} drop\n"
        rules = ""
        if to_bridge:
            for hook, lines in (("forward", between), ("input", to_bridge)):
                rules += f"chain {hook} {{ type filter hook {hook} priority 0;\n{lines}}}\n"
        # All at once: there is no moment without rules.
        text = f"table bridge sides\ndelete table bridge sides\ntable bridge sides {{\n{rules}}}\n"
        _run(self.command(None, ["nft", "-f", "-"]), given=text)

    def __enter__(self) -> Self:
        sweep()
        try:
            self._make_bridge()
            for i, address in enumerate(self.addresses):
                self._connect(i, address)
        except BaseException:
            _remove(self._owner)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        _remove(self._owner)

    def _make_bridge(self) -> None:
        name = self._namespace(None)
        _run(["ip", "netns", "add", name])
        _run(["ip", "-n", name, "link", "add", "bridge", "type", "bridge"])
        self._bring_up(name, "bridge", self.host)

    def _connect(self, i: int, address: str) -> None:
        """Make the namespace of peer i, and its way to the bridge."""
        bridge, name, port = self._namespace(None), self._outside(i), f"port{i}"
        _run(["ip", "netns", "add", name])
        ends = ["link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name]
        _run(["ip", "-n", bridge, *ends])
        _run(["ip", "-n", bridge, "link", "set", port, "master", "bridge", "up"])
        self._bring_up(name, "eth0", address)
        if i in self._nats:
            self._hide(i, name)

    def _hide(self, i: int, router: str) -> None:
        """Make the namespace of peer i behind its router."""
        name, inside = self._namespace(i), ["ip", "netns", "exec", router]
        _run(["ip", "netns", "add", name])
        ends = ["link", "add", "lan", "type", "veth", "peer", "name", "eth0", "netns", name]
        _run(["ip", "-n", router, *ends])
        self._bring_up(router, "lan", ROUTER)
        self._bring_up(name, "eth0", BEHIND)
        _run(["ip", "-n", name, "route", "add", "default", "via", ROUTER])
        _run([*inside, "sysctl", "--write", "net.ipv4.ip_forward=1"])
        _run([*inside, "nft", "-f", "-"], given=_router_rules(self._nats[i]))

    def _outside(self, i: int) -> str:
        """Return the namespace that has peer i's address on the bridge."""
        return self._namespace(i) + ("-router" if i in self._nats else "")

    def _bring_up(self, name: str, device: str, address: str) -> None:
        _run(["ip", "-n", name, "address", "add", f"{address}/{NETWORK.prefixlen}", "dev", device])
        for own in ("lo", device):
            _run(["ip", "-n", name, "link", "set", own, "up"])

    def _shape(self, i: int | None, device: str, rate: float) -> None:
        """Limit what leaves a device to `rate` bytes a second."""
        discipline = ["pfifo"]
        if math.isfinite(rate):
            # Enough for one tick of the kernel's clock, and for a packet of the largest size.
            burst = max(16_000, round(rate / 250))
            queue = max(64_000, round(rate * QUEUE_SECONDS))
            discipline = ["tbf", "rate", f"{round(8 * rate)}bit"]
            discipline += ["burst", str(burst), "limit", str(queue)]
        _run(self.command(i, ["tc", "qdisc", "replace", "dev", device, "root", *discipline]))

    def _namespace(self, i: int | None) -> str:
        return f"panmesh-{self._owner}-{'bridge' if i is None else i}"


def taps_of(i: int) -> tuple[str, str]:
    """Return the TAP devices of a way that is cut open: on peer i's side, and on the bridge's."""
    return f"near{i}", f"far{i}"


def check_possible(n: int, asked_by: str = "--netns") -> None:
    """Raise UserError unless n namespaces can be made here. They are `asked_by` a flag."""
    if not (has_linux_kernel() and is_root()):
        emulated = "leave it out: the same links are then emulated, without root"
        raise UserError(
            f"{asked_by} makes network namespaces, which takes root on Linux",
            emulated if asked_by == "--netns" else "run it as root",
        )
    if missing := [tool for tool in TOOLS if shutil.which(tool) is None]:
        raise UserError(
            f"{asked_by} needs the command {missing[0]}", "packages iproute2 and nftables have it"
        )
    if n > MOST_PEERS:
        raise UserError(f"{asked_by} has room for {MOST_PEERS} peers, not {n}")


def sweep() -> None:
    """Remove what runs that were killed have left behind."""
    for owner in {int(found[1]) for name in _names() if (found := _NAME.match(name))}:
        if not psutil.pid_exists(owner):
            _remove(owner)


def _remove(owner: int) -> None:
    """Remove the namespaces of a run, and all that is in them, processes too."""
    for name in _names():
        if name.startswith(f"panmesh-{owner}-"):
            for process in _run(["ip", "netns", "pids", name]).split():
                with suppress(ProcessLookupError):
                    os.kill(int(process), KILL)
            _run(["ip", "netns", "delete", name])


def _names() -> list[str]:
    """Return the names of all namespaces of this machine."""
    listed: list[dict[str, Any]] = json.loads(_run(["ip", "-j", "netns", "list"]) or "[]")
    return [str(row["name"]) for row in listed]


def _run(command: Sequence[str], *, given: str = "") -> str:
    """Run a command of the system and return what it prints. Raises UserError that quotes it."""
    done = subprocess.run(command, input=given, capture_output=True, encoding="utf-8", check=False)
    if done.returncode:
        complaint = (done.stderr.strip().splitlines() or [f"it ended with {done.returncode}"])[-1]
        raise UserError(f"cannot make namespaces: {' '.join(command)}: {complaint}")
    return done.stdout


def _router_rules(nat: Nat) -> str:
    """Return the nftables rules of a home router with the devices `eth0` (outside) and `lan`.

    Port-restricted NAT keeps a connection's port where it can; symmetric NAT draws a new one for
    each. What nobody inside has asked for is dropped, not refused.
    """
    ports = " fully-random" if nat == "symmetric" else ""
    return f"""table ip router {{
        chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade{ports}; }}
        chain own {{ type filter hook input priority 0; iifname eth0 drop; }}
        chain through {{
            type filter hook forward priority 0; policy drop;
            iifname lan accept
            ct state established,related accept
        }}
    }}
    """
