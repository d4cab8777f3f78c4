"""Devices and nodes of e5623d9, which never rest, beside new ones, which do."""

import itertools
import json
from contextlib import ExitStack

import pytest

from peer.network.reach.relay import RESTING_SILENCE
from peer.storage.runs.rows import read_topology
from simulations.running.launcher import free_port
from tests.releases.test_wire import TABLES, code_of, output_of, starter  # noqa: F401
from tests.releases.write_tickets import write_table
from tests.support.invited import HIDDEN

OLD = "e5623d9"
PLAN = f"""n = 2
rounds = 2
pace = {RESTING_SILENCE + 15}
method = "random"
model = "sklearn-sgd"
{TABLES}"""
"""The pause between the two rounds outlasts every limit on silence."""


def begin(start, folder, node, has_tickets):
    """Return a running node of a commit, an old device and a new one; with tickets, relayed."""
    (folder / "plan.toml").write_text(PLAN)
    address = f"127.0.0.1:{free_port()}"
    if has_tickets:
        output_of(start(node, f"bootstrap init node --plan plan.toml --listen {address}"))
        for index in range(2):
            output_of(start(node, f"bootstrap invite d{index} --state node --out {index}.ticket"))
    serving = "" if has_tickets else f"--plan plan.toml --listen {address}"
    processes = [start(node, f"bootstrap --state node {serving}")]
    for index, commit in enumerate([OLD, None]):
        write_table(folder / f"{index}.csv", index)
        contact = f"{index}.ticket --listen {HIDDEN}" if has_tickets else address
        flags = f"--index {index} --state s{index} --data {index}.csv --bootstrap {contact}"
        processes.append(start(commit, f"peer {flags}"))
    return processes


@pytest.mark.ci
@pytest.mark.timeout(600)
def test_nobody_is_dead_or_lost_after_a_rest_in_any_mix(code_of, tmp_path):  # noqa: F811
    with ExitStack() as stack:
        federations = {}  # they rest at the same time
        for node, has_tickets in itertools.product([OLD, None], [True, False]):
            folder = tmp_path / f"{node}-{has_tickets}"
            folder.mkdir()
            start = stack.enter_context(starter(code_of, folder))
            federations[folder] = begin(start, folder, node, has_tickets)
        for folder, (node, *devices) in federations.items():
            output = "".join(map(output_of, devices))
            node.terminate()
            output += node.communicate()[0]
            assert not any(word in output for word in (" dead", " lost", " returned")), output
            for index in range(2):
                state = folder / f"s{index}"
                assert [row.neighbours for row in read_topology(state)] == [[1 - index]] * 2
                traffic = json.loads((state / "traffic.json").read_bytes())
                assert traffic["faults"].keys() <= {"late", "handshake"}
