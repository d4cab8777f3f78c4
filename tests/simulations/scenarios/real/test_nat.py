"""Peers behind real routers: network namespaces with nftables."""

import json
import signal
import subprocess
import sys
from functools import partial

import pytest
from safetensors.numpy import load_file

from bootstrap.tickets.directory import Addresses, FederationDirectory
from panmesh import run
from peer.errors import UserError
from peer.network.reach.board import Routes
from peer.storage.admission import Admission
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.scenarios.real import namespaces
from simulations.scenarios.real.namespaces import Namespaces
from simulations.scenarios.run_scenario import Isolation, run_real, run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.simulations.scenarios.real.test_namespaces import needs_root
from tests.support.invited import Terminal, table_plan, write_site

PORTS = """
import socket, sys
if len(sys.argv) == 1:
    with socket.create_server(("0.0.0.0", 7000)) as server:
        print("ready", flush=True)
        while True:
            connection, source = server.accept()
            connection.send(str(source[1]).encode())
            connection.close()
with socket.create_connection((sys.argv[1], 7000), 0.5, ("", int(sys.argv[2]))) as connection:
    print(int(connection.recv(9)))
"""
NETWORK = {"probe_timeout": 2.0, "suspicion": 6.0, "request_timeout": 30.0}


def behind_routers(n):
    """Return a scenario in which only peers 0 and 1 can be dialled; peer 0 relays."""
    plan = {
        "n": n, "rounds": 8, "method": "panm-grad", "matching": {"l": 3, "k": 2, "tau": 2},
        "model": "sklearn-mlp", "partition": {"kind": "rotation", "clusters": 2},
        "network": NETWORK,
    }  # fmt: skip
    classes = [
        {"name": "relay", "peers": [0], "relay": True},
        {"name": "home", "peers": [*range(2, n, 2)], "nat": "port-restricted"},
        {"name": "phone", "peers": [*range(3, n, 2)], "nat": "symmetric"},
    ]
    return Scenario.model_validate({"plan": plan, "peers": {"speed": 1e9, "classes": classes}})


def routes_in(state):
    """Return the routes that a node has stored, by name."""
    board = Admission.of(state).board
    devices = json.loads(board.members.text)["devices"]
    names = {own["card"]["public"]: own["card"]["name"] for own in devices}
    return {names.get(own.proof[:64]): Routes.model_validate_json(own.text) for own in board.routes}


def rounds(folder, name):
    file = folder / name / "metrics.jsonl"
    return file.read_bytes().count(b"\n") if file.exists() else 0


@needs_root
def test_routers_let_nobody_in_and_only_the_symmetric_one_draws_ports():
    with Namespaces(2, ["port-restricted", "symmetric"]) as made:
        command = partial(made.command, command=[sys.executable, "-S", "-c", PORTS])
        servers = [subprocess.Popen(command(i), stdout=subprocess.PIPE) for i in (None, 0)]
        try:
            assert [server.stdout.readline() for server in servers] == [b"ready\n"] * 2

            def seen(i, host, port):
                return subprocess.run(
                    [*command(i), host, str(port)], capture_output=True, check=False
                )

            ports = [4001, 4002, 4003]
            assert [int(seen(0, made.host, port).stdout) for port in ports] == ports
            assert [int(seen(1, made.host, port).stdout) for port in ports] != ports
            assert b"timed out" in seen(None, made.addresses[0], 0).stderr
        finally:
            for server in servers:
                server.kill()
                server.communicate()


def test_the_virtual_network_refuses_routers(tmp_path):
    with pytest.raises(UserError, match="the virtual network has no NAT"):
        run_scenario(behind_routers(4), tmp_path / "run")


@pytest.mark.ci("4-network namespaces")
@pytest.mark.parametrize(
    ("n", "isolation"),
    [
        pytest.param(4, Isolation.NAMESPACES, marks=needs_root),
        pytest.param(8, Isolation.NAMESPACES, marks=needs_root),
        (4, Isolation.PROCESSES),
    ],
)
def test_peers_behind_routers_finish_with_the_bits_of_a_run_without(tmp_path, n, isolation):
    scenario, out = behind_routers(n), tmp_path / "nat"
    summary = run_real(scenario, out, isolation=isolation)
    assert (summary["finished"], summary["missing"]) == (n, 0)
    routes = routes_in(out / "processes" / "bootstrap")
    assert [bool(routes[f"peer-{i}"].direct) for i in range(n)] == [i < 2 for i in range(n)]
    assert any(row.index > 1 and max(row.neighbours) > 1 for row in read_topology(out))
    for result in run(scenario.plan, state=tmp_path / "plain"):
        name = f"models/peer-{result.index:03}.safetensors"
        plain, hidden = load_file(result.state / name), load_file(out / name)
        assert {k: v.tobytes() for k, v in plain.items()} == {
            k: v.tobytes() for k, v in hidden.items()
        }


def start(terminal, made, listen, flags, advertise=()):
    """Start an endless federation: its node on the bridge, and a device with each of `flags`."""
    plan = table_plan(
        method="random", until="open", pace=0.2, min_peers=len(flags), network=NETWORK
    )
    addresses = Addresses(listen=listen, advertise=advertise)
    directory = FederationDirectory.found(terminal.folder / "fed", plan.to_toml(), addresses)
    terminal.start("node", "bootstrap", "--state", "fed", within=partial(made.command, None))
    for i, (name, more) in enumerate(flags.items()):
        data = write_site(terminal.folder / f"{name}.csv", i)
        own = ["--bootstrap", directory.invite(name, 600).text(), "--data", data, "--state", name]
        terminal.start(name, "peer", *own, *more, within=partial(made.command, i))
    terminal.wait(lambda: all(rounds(terminal.folder, name) > 3 for name in flags))


def learn_on(terminal, names, count=10):
    before = {name: rounds(terminal.folder, name) for name in names}
    terminal.wait(lambda: all(rounds(terminal.folder, n) > before[n] + count for n in names))


@pytest.mark.release
@needs_root
@pytest.mark.parametrize("fault", ["node-killed", "relay-killed", "node-silent"])
def test_a_dead_relay_is_no_dead_peer(tmp_path, fault):
    lost, number = fault.split("-")[0], signal.SIGKILL if "killed" in fault else signal.SIGSTOP
    hidden = ["a", "b", "c"]
    nats = ["none", "port-restricted", "symmetric", "symmetric"]
    with Namespaces(4, nats) as made, Terminal(tmp_path) as terminal:
        start(
            terminal, made, f"{made.host}:7700", {"relay": ["--relay"]} | dict.fromkeys(hidden, ())
        )
        terminal.wait(lambda: all(len(routes_in(tmp_path / "fed")[n].relays) == 2 for n in hidden))
        terminal.running.pop(lost).send_signal(number)
        learn_on(terminal, hidden, 80)  # longer than a suspicion lasts
        for name in hidden:
            lines = [line for line in terminal.log(name).splitlines() if " relay " not in line]
            assert not [line for line in lines if line.endswith(" dead") or "is alive, but" in line]
            if lost == "node":
                assert not any(row.missing for row in read_metrics(tmp_path / name))


def move(made, i, address):
    """Give peer i, or its router, another address on the bridge; its connections die."""
    name, former = made._outside(i), f"{made.addresses[i]}/{namespaces.NETWORK.prefixlen}"
    subprocess.run(["ip", "-n", name, "address", "del", former, "dev", "eth0"], check=True)
    made._bring_up(name, "eth0", address)
    made.addresses[i] = address


@needs_root
@pytest.mark.ci
def test_a_changed_address_is_known_within_15_seconds(tmp_path):
    names = ["open", "home", "phone"]
    with (
        Namespaces(3, ["none", "port-restricted", "symmetric"]) as made,
        Terminal(tmp_path) as terminal,
    ):
        start(terminal, made, f"{made.host}:7700", dict.fromkeys(names, ()))
        for i, name in ((2, "phone"), (0, "open")):  # the router's address, and a device's own
            address = f"10.203.0.{100 + i}"
            move(made, i, address)
            told = f"{name} has moved to {address}"
            others = [other for other in names if other != name]
            seconds = terminal.wait(lambda: all(told in terminal.log(n) for n in others), 15)  # noqa: B023
            print(f"{told}: known after {seconds:.1f} s")
            learn_on(terminal, names)
        assert routes_in(tmp_path / "fed")["open"].direct[0].startswith("10.203.0.100:")
        assert all(read_topology(tmp_path / name)[-1].neighbours for name in names)


@needs_root
@pytest.mark.ci
def test_ipv6_only_ipv4_only_and_broken_ipv6_learn_together(tmp_path):
    names = ["six", "four", "broken"]
    with Namespaces(3) as made, Terminal(tmp_path) as terminal:

        def ip(i, words):
            subprocess.run(made.command(i, ["ip", *words.split()]), check=True)

        ip(None, "address add fd00:7::1/64 dev bridge nodad")
        ip(0, "address add fd00:7::2/64 dev eth0 nodad")
        ip(0, f"address del {made.addresses[0]}/24 dev eth0")
        ip(2, "address add fd00:7::4/64 dev eth0 nodad")
        ip(2, "neighbour add fd00:7::1 lladdr 02:00:00:00:00:09 dev eth0")  # a black hole
        start(terminal, made, "[::]:7700", dict.fromkeys(names, ()), ("[fd00:7::1]", made.host))
        learn_on(terminal, names)
        routes = routes_in(tmp_path / "fed")
        assert [routes[name].seen_at for name in names] == ["fd00:7::2", *made.addresses[1:]]
        assert read_topology(tmp_path / "six")[-1].neighbours == [1, 2]
