"""Peers of this release beside peers of earlier ones, which run from the repository's history."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from urllib.request import urlopen

import msgpack
import numpy as np
import pytest
import zmq
import zmq.asyncio
from safetensors.numpy import load_file

from panmesh import Peer, PeerSettings, Plan
from peer.errors import UserError, VersionError
from peer.network.transport import versions
from peer.network.transport.versions import PATIENCE, VersionWatch
from peer.network.wire.fields import PROTOCOL
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.running.launcher import free_port
from tests.releases.users_code import write_code, write_samples
from tests.releases.write_tickets import verdicts_of, write_table
from tests.support.startup import with_startup

ROOT = Path(__file__).parents[2]
PLAN = 'n = 2\nrounds = 4\ndata = "own"\nmatching = {l = 1, k = 1}\ntraining.batch = 10\n'


async def has_given_up(watch):
    task = asyncio.create_task(watch.run())
    await asyncio.sleep(0)
    task.cancel()
    return isinstance((await asyncio.gather(task, return_exceptions=True))[0], UserError)


@pytest.mark.parametrize(
    ("error", "dialled", "understood", "seconds", "exits"),
    [
        (VersionError("", 1), True, False, PATIENCE, True),
        (VersionError("", 1, "ours"), False, False, PATIENCE, True),
        (VersionError("", 1), True, False, PATIENCE - 0.1, False),
        (VersionError("", 1), True, True, 100, False),
        (VersionError("", 1, "another"), False, False, 100, False),
        (VersionError("", 1, {"no": "digest"}), False, False, 100, False),
        (VersionError(""), True, False, 100, False),
    ],
)
async def test_only_a_peer_that_understands_nobody_of_its_federation_exits(
    error, dialled, understood, seconds, exits
):
    watch = VersionWatch()
    watch.plans = ("ours",)
    watch.note(error, "a peer", 0, dialled=dialled)
    if understood:
        watch.understood()
    watch.note(error, "a peer", seconds, dialled=dialled)
    assert await has_given_up(watch) is exits


@pytest.mark.parametrize("setting", ["bootstrap", "peer"])
@pytest.mark.parametrize(("version", "where"), [(1, "there"), (PROTOCOL + 1, "on this machine")])
async def test_a_peer_says_which_side_to_upgrade(setting, version, where, tmp_path, monkeypatch):
    monkeypatch.setattr(versions, "PATIENCE", 0.1)
    with zmq.asyncio.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        address = f"127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}"

        async def refuse():
            while True:
                sender, _ = await router.recv_multipart()
                await router.send_multipart([sender, msgpack.packb({"v": version})])

        refusing = asyncio.create_task(refuse())
        settings = PeerSettings(state=tmp_path, index=0, **{setting: [address]})
        with pytest.raises(UserError, match=f"{address} speaks protocol version {version}") as end:
            await Peer(settings, plan=Plan(n=2) if setting == "peer" else None).run()
        refusing.cancel()
    assert end.value.hint.startswith(f"upgrade panmesh {where}")


@pytest.fixture(scope="module")
def code_of(tmp_path_factory):
    """Return the folder with the code of a commit; None stands for this checkout."""
    folder = tmp_path_factory.mktemp("releases")

    def code(commit):
        if commit is not None and not (folder / commit).exists():
            packed = subprocess.run(
                ["git", "archive", f"--prefix={commit}/", commit],
                cwd=ROOT, capture_output=True, check=False,
            )  # fmt: skip
            if packed.returncode and not os.environ.get("CI"):
                pytest.skip(f"the history of this checkout lacks {commit}")
            subprocess.run(["tar", "x"], cwd=folder, input=packed.stdout, check=True)
        return ROOT if commit is None else folder / commit

    return code


@pytest.fixture
def start(code_of, tmp_path):
    """Return what starts `python -m` with a commit's code, beside a plan and two tables."""
    (tmp_path / "plan.toml").write_text(PLAN)
    for index, x in enumerate(np.random.default_rng(0).normal(size=(2, 60, 3)).round(3)):
        rows = [f"{a},{b},{c},{'worn' if a > b else 'ok'}" for a, b, c in x]
        (tmp_path / f"{index}.csv").write_text("\n".join(["z,m,a,y", *rows]))

    with starter(code_of, tmp_path) as started:
        yield started


@contextmanager
def starter(code_of, folder):
    """Yield what starts `python -m` in a folder with a commit's code; the end kills all."""

    @contextmanager
    def running(commit, command):
        with subprocess.Popen(
            [sys.executable, "-m", *command.split()],
            cwd=folder, env=os.environ | {"PYTHONPATH": with_startup(code_of(commit))},
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        ) as process:  # fmt: skip
            try:
                yield process
            finally:
                process.kill()

    with ExitStack() as stack:
        yield lambda commit, command: stack.enter_context(running(commit, command))


def peer(index, flags):
    return f"peer --index {index} --state s{index} --data csv:{index}.csv#label=y {flags}"


@pytest.mark.ci
@pytest.mark.parametrize(
    ("node", "method"), [("5db6c07", "panm-grad"), (None, "panm-grad"), (None, "fedavg")]
)
def test_a_peer_of_5db6c07_and_a_new_one_finish_an_old_plan(node, method, start, tmp_path):
    (tmp_path / "plan.toml").write_text(f'{PLAN}method = "{method}"\n')
    address = f"127.0.0.1:{free_port()}"
    start(node, f"bootstrap --plan plan.toml --listen {address} --state node")
    peers = [start(c, peer(i, f"--bootstrap {address}")) for i, c in enumerate(["5db6c07", None])]
    for process in peers:
        output, _ = process.communicate()
        assert process.returncode == 0, output
    for index in range(2):
        rows = read_topology(tmp_path / f"s{index}")
        assert [(row.t, row.neighbours) for row in rows] == [(t, [1 - index]) for t in range(1, 5)]


@pytest.mark.ci("4d309dc-auto", "None-fedavg")
@pytest.mark.parametrize(
    ("node", "method"), [("4d309dc", "auto"), ("4d309dc", "fedavg"), (None, "fedavg")]
)
def test_a_peer_with_a_seventh_candidate_learns_with_4d309dc(node, method, start, tmp_path):
    (tmp_path / "plan.toml").write_text(f'{PLAN}method = "{method}"\nfinal.blend = true\n')
    address = f"127.0.0.1:{free_port()}"
    bootstrap = start(node, f"bootstrap --plan plan.toml --listen {address} --state node")
    old = start("4d309dc", peer(0, f"--bootstrap {address}"))
    new = start(None, "tests.peer.learning.blend.seventh " + peer(1, f"--bootstrap {address}"))
    outputs = [process.communicate()[0] for process in (old, new)]
    assert (old.returncode, new.returncode) == (0, 0), outputs
    bootstrap.terminate()
    lines = "".join([*outputs, bootstrap.communicate()[0]]).splitlines()
    assert not [line for line in lines if "WARNING" in line and "no bootstrap node yet" not in line]
    for index in range(2):
        assert read_metrics(tmp_path / f"s{index}")[-1].verdict.parts


@pytest.mark.ci
@pytest.mark.parametrize("dials", ["the new peer", "the old peer"])
def test_a_peer_among_those_of_f270cb2_says_what_to_upgrade_and_exits(dials, start):
    first = f"127.0.0.1:{free_port()}"
    flags = [f"--plan plan.toml --listen {first}", f"--plan plan.toml --peer {first}"]
    old, new = flags if dials == "the new peer" else flags[::-1]
    start("f270cb2", peer(0, old))
    process = start(None, peer(1, new))
    output, _ = process.communicate()
    assert process.returncode == 2
    assert f"speaks protocol version 1, and this panmesh version {PROTOCOL}" in output
    assert "hint: upgrade panmesh there" in output


@pytest.mark.ci
@pytest.mark.parametrize("release", ["f270cb2", "5db6c07"])
def test_keys_and_federation_files_of_a_release_serve_after_the_upgrade(release, start, tmp_path):
    both = peer(0, "--plan plan.toml --replicas 2 --federation federation.toml")
    for commit, command in ((release, "peer federation new federation.toml"), (release, both)):
        process = start(commit, command)
        output, _ = process.communicate()
        assert process.returncode == 0, output
    for state in tmp_path.glob("s0/replica-*"):
        (state / "checkpoint-0.safetensors").unlink()  # the last round is run again
    keys = {file: file.read_bytes() for file in tmp_path.glob("s0/*/identity.pem")}
    process = start(None, both)
    output, _ = process.communicate()
    assert process.returncode == 0, output
    assert "resuming after round 3" in output
    assert "WARNING" not in output
    assert keys == {file: file.read_bytes() for file in keys} != {}
    assert read_topology(tmp_path / "s0" / "replica-0")[-1].neighbours == [1]


@pytest.mark.ci
def test_a_new_peer_is_told_how_to_join_a_frozen_model_of_5db6c07(start, tmp_path):
    (tmp_path / "plan.toml").write_text(f'{PLAN}model = "custom"\n')
    (tmp_path / "base.py").write_text(
        "from torch import nn\n"
        "def make(shape, classes):\n"
        "    return nn.Sequential(nn.Linear(3, 8).requires_grad_(False), nn.Linear(8, classes))\n"
    )
    address, model = f"127.0.0.1:{free_port()}", "--plan plan.toml --model base:make"
    old = start("5db6c07", peer(0, f"{model} --listen {address}"))
    refused = start(None, peer(1, f"{model} --peer {address}"))
    assert "add --share-frozen" in refused.communicate()[0]
    assert refused.returncode == 2
    for process in (start(None, peer(1, f"{model} --peer {address} --share-frozen")), old):
        output, _ = process.communicate()
        assert process.returncode == 0, output
    assert [row.neighbours for row in read_topology(tmp_path / "s1")] == [[0]] * 4


TICKETS = "4d309dc"
"""The first release with tickets and blends."""
TABLES = 'data = "own"\ntable.label = "state"\n'
IMAGES = 'data = "digits"\npartition.train_per_peer = 100\nseed = 1\n'
"""With this seed, the blends of both methods have several parts."""
BLENDED = """n = 2
rounds = 6
training = {batch = 10, prior = true}
final.blend = true
"""
EXCHANGED = {
    "auto": {"met", "shared", "model", "summary"},
    "panm-grad": {"met", "shared", "sketches", "model", "summary"},
    "fedavg": {"met", "shared", "parcel", "assignment"},
}
"""The replies that each peer must get: for the encoding, the rounds, and the blend."""


def output_of(process):
    output, _ = process.communicate()
    assert process.returncode == 0, output
    return output


def learn(code_of, folder, method, node, commits, *, tickets, data=TABLES):
    """Run a bootstrap node and two peers with the code of commits; return the peers' states."""
    (folder / "plan.toml").write_text(f'{BLENDED}{data}method = "{method}"\n')
    address = f"127.0.0.1:{free_port()}"
    with starter(code_of, folder) as start:
        if tickets:
            output_of(start(node, f"bootstrap init node --plan plan.toml --listen {address}"))
            for index in range(2):  # a device takes the ticket out of the other words
                invitation = output_of(start(node, f"bootstrap invite {index} --state node"))
                (folder / f"{index}.ticket").write_text(invitation)
            start(node, "bootstrap --state node")
        else:
            start(node, f"bootstrap --plan plan.toml --listen {address} --state node")
        peers = []
        for index, commit in enumerate(commits):
            write_table(folder / f"{index}.csv", index, rows=100)
            contact = f"{index}.ticket" if tickets else f"{address} --index {index}"
            flags = f"--state s{index} --bootstrap {contact}"
            if data == TABLES:  # version 3 has the release's test rows
                flags += f" --data {index}.csv{'' if commit else '#version=3'}"
            peers.append(start(commit, f"peer {flags}"))
        for process in peers:
            output_of(process)
    return [folder / f"s{index}" for index in range(2)]


@pytest.fixture(scope="module")
def released(code_of, tmp_path_factory):
    """Return the states of a method's federation in which every node is of `TICKETS`."""

    @cache
    def states(method):
        folder = tmp_path_factory.mktemp(method)
        return learn(code_of, folder, method, TICKETS, [TICKETS] * 2, tickets=False)

    return states


@pytest.mark.ci(
    "auto-True-4d309dc-None+4d309dc",
    "panm-grad-False-None-None+4d309dc",
    "fedavg-True-None-4d309dc+None",
)
@pytest.mark.parametrize(
    ("method", "tickets", "node", "commits"),
    [
        # Peer 0 leads the agreement on the encoding, so each release takes both parts.
        pytest.param("auto", False, TICKETS, (TICKETS, None), marks=pytest.mark.release),
        ("auto", True, TICKETS, (None, TICKETS)),
        ("auto", True, None, (TICKETS, None)),
        # auto compares losses, and sends no sketches.
        ("panm-grad", False, None, (None, TICKETS)),
        ("fedavg", False, TICKETS, (None, TICKETS)),
        ("fedavg", True, None, (TICKETS, None)),
    ],
    ids=lambda value: "+".join(map(str, value)) if isinstance(value, tuple) else None,
)
def test_a_peer_of_4d309dc_and_a_new_one_learn_what_two_of_4d309dc_learn(
    method, tickets, node, commits, *, released, code_of, tmp_path
):
    expected = released(method)
    states = learn(code_of, tmp_path, method, node, commits, tickets=tickets)
    for index, (state, reference) in enumerate(zip(states, expected, strict=True)):
        traffic = json.loads((state / "traffic.json").read_bytes())
        assert traffic["received"].keys() >= EXCHANGED[method]
        assert traffic["faults"].keys() <= {"late"}  # on a busy machine, a ping's reply is late
        card = str(json.loads((state / "model.json").read_bytes()))
        assert ("Süd", "west")[index] in card  # the ward that only the other site has
        # The blend of a table has been corrected since, so its rounds are what must be equal.
        ours, theirs = (newest_checkpoint(own) for own in (state, reference))
        assert (ours.t, ours.model.tobytes()) == (6, theirs.model.tobytes())
        ours, theirs = (read_metrics(own) for own in (state, reference))
        assert [row.loss for row in ours[:-1]] == [row.loss for row in theirs[:-1]]
        assert sum(ours[-1].verdict.parts.values()) == pytest.approx(1)


@pytest.mark.ci("auto-None")
@pytest.mark.parametrize(("method", "node"), [("auto", None), ("fedavg", TICKETS)])
def test_peers_of_both_releases_blend_images_as_two_of_4d309dc(method, node, code_of, tmp_path):
    runs = {"released": (TICKETS, [TICKETS] * 2), "mixed": (node, [TICKETS, None])}
    for name, nodes in runs.items():
        (tmp_path / name).mkdir()
        runs[name] = learn(code_of, tmp_path / name, method, *nodes, tickets=False, data=IMAGES)
    for index, pair in enumerate(zip(*runs.values(), strict=True)):
        theirs, ours = (load_file(own / f"models/peer-{index:03}.safetensors") for own in pair)
        assert {key: own.tobytes() for key, own in ours.items()} == {
            key: own.tobytes() for key, own in theirs.items()
        }
    # The weights of a blend depend on the other peer's summary, unless it has one part only.
    theirs, ours = (verdicts_of(map(str, own)) for own in runs.values())
    for name, verdict in theirs.items():
        # The release does not measure the error, by which the outcome has been corrected.
        newer = dict.fromkeys(["error", "rows_needed", "outcome"])
        assert ours[name] | newer == verdict | newer
    assert any(len(verdict["parts"]) > 1 for verdict in ours.values())


@pytest.mark.ci("sums", "epsilon", "adaptive", "adaptive-4b47d8a9")
@pytest.mark.parametrize(
    ("commits", "keys"),
    [
        (["e5623d9", None, None], 'share = "sums"'),
        ([None, "e5623d9", None], 'epsilon = 4\nencoding.columns = [{name = "age", scale = 50}]'),
        (["a03253c9", None, None], 'share = "sums"\nadaptive = true\nfinal.groups = true'),
        ([None, "44079994", None], 'share = "sums"\nadaptive = true\nfinal.groups = true'),
        ([None, "4b47d8a9", None], 'share = "sums"\nadaptive = true\nfinal.groups = true'),
    ],
    ids=["sums", "epsilon", "adaptive", "adaptive-44079994", "adaptive-4b47d8a9"],
)
def test_earlier_peers_and_new_ones_fit_the_same_common_models(commits, keys, start, tmp_path):
    label = f'class_names = ["ill", "well"]\n{TABLES}'
    if "adaptive" in keys:  # only a regression sums the spread between the sites
        label = 'data = "own"\ntable.label = "age"\ntask.kind = "regression"\n'
    plan = f"n = 3\nrounds = 2\n{label}{keys}\n"
    (tmp_path / "plan.toml").write_text(f"{plan}network.request_timeout = 30\n")
    address = f"127.0.0.1:{free_port()}"
    start(None, f"bootstrap --plan plan.toml --listen {address} --state node")
    peers = []
    for i, commit in enumerate(commits):
        write_table(tmp_path / f"{i}.csv", i)
        flags = f"--bootstrap {address} --index {i} --state s{i} --data {i}.csv --share sums"
        peers.append(start(commit, f"peer {flags}"))
    outputs = [*map(output_of, peers)]
    assert all("fitted the common models among 3 members" in output for output in outputs)
    hides_less = "e5623d9" in commits and "epsilon" not in keys
    assert ("a member runs release 0.4.0" in outputs[2]) == hides_less
    states = [newest_checkpoint(tmp_path / f"s{i}").local for i in range(3)]
    (name,) = (name for name in states[0] if name.endswith("common/linear"))
    assert len({state[name].tobytes() for state in states}) == 1


MODULE = """
from torch import nn

def net(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(16, 50), nn.ReLU(), nn.Linear(50, classes))
"""


def await_partners(folder, devices, one, other):
    """Wait until two devices have usable models, and each has averaged with the other."""

    def averages(index, partner):
        state = folder / f"s{index}"
        has_model = (state / "usable.safetensors").exists()
        return has_model and any(partner in row.neighbours for row in read_topology(state))

    deadline = time.monotonic() + 200
    while not (averages(one, other) and averages(other, one)):
        assert [device.communicate() for device in devices if device.poll() is not None] == []
        assert time.monotonic() < deadline
        time.sleep(0.5)


@pytest.mark.ci("a03253c9")
@pytest.mark.parametrize("node", ["a03253c9", None])
def test_a_paced_fleet_of_a03253c9_takes_in_new_devices(node, start, tmp_path, monkeypatch):
    def join(commit, index):
        y = np.arange(100) % 2
        x = np.random.default_rng(index).normal(size=(100, 2, 8)) + y[:, None, None]
        np.savez(tmp_path / f"{index}.npz", x=np.float32(x), y=y)
        output_of(start(node, f"bootstrap invite d{index} --out {index}.ticket"))
        flags = f"--bootstrap {index}.ticket --state s{index} --data {index}.npz --model own:net"
        devices.append(start(commit, f"peer {flags}"))

    devices = []
    (tmp_path / "own.py").write_text(MODULE)
    options = f"--model custom --pace 1s --listen 127.0.0.1:{free_port()}"
    output_of(start("a03253c9", f"bootstrap init fleet {options}"))
    start(node, "bootstrap --state fleet")
    join("a03253c9", 0)
    join(None, 1)
    await_partners(tmp_path, devices, 0, 1)
    monkeypatch.setenv("ATEN_CPU_CAPABILITY", "default")
    join(None, 2)
    await_partners(tmp_path, devices, 0, 2)


@pytest.mark.ci("44079994-auto-old node", "4b47d8a9-fedavg-new node")
@pytest.mark.parametrize("has_old_node", [True, False], ids=["old node", "new node"])
@pytest.mark.parametrize(("release", "method"), [("44079994", "auto"), ("4b47d8a9", "fedavg")])
def test_earlier_devices_and_new_ones_share_a_ticket_a_module_and_a_step(
    release, method, has_old_node, start, tmp_path
):
    """Each release founds the model once, and joins late once."""
    node, other = (release, None) if has_old_node else (None, release)
    commits = [other, node, other]

    def join(index):
        write_samples(tmp_path / f"{index}.npz", "bytes", index)
        flags = f"--bootstrap image.ticket --name d{index} --state s{index} --data {index}.npz"
        code = "--model released_modules:Dividing --train released_modules:step"
        devices.append(start(commits[index], f"peer {flags} {code} --metrics {metrics[index]}"))
        # The devices get their indices in the order in which they redeem the ticket.
        for line in serving.stdout:
            if f"d{index} has redeemed" in line:
                return

    devices = []
    metrics = [f"127.0.0.1:{free_port()}" for _ in commits]
    write_code(tmp_path)
    options = f"--model custom --pace 1s --listen 127.0.0.1:{free_port()}"
    output_of(start(node, f"bootstrap init fleet {options}"))
    plan = tmp_path / "fleet/plan.toml"
    text = re.sub(r"(?m)^rounds = \d+", "rounds = 4", plan.read_text())
    plan.write_text(text.replace('method = "auto"', f'method = "{method}"'))
    output_of(start(node, "bootstrap invite image --uses 3 --out image.ticket"))
    serving = start(node, "bootstrap --state fleet")
    join(0)
    join(1)
    await_partners(tmp_path, devices, 0, 1)
    join(2)
    await_partners(tmp_path, devices, 1, 2)
    for address in metrics:
        with urlopen(f"http://{address}/metrics") as page:
            text = page.read().decode()
        assert "panmesh_faults" in text
        faults = re.findall(r'panmesh_faults_total\{kind="(.*?)"', text)
        assert set(faults) <= {"late", "busy", "refused"}  # these depend on who comes first
    serving.terminate()
    assert "unknown kind" not in serving.communicate()[0]


@pytest.mark.ci("4b47d8a9")
@pytest.mark.parametrize("release", ["44079994", "4b47d8a9"])
def test_an_earlier_peer_and_a_new_one_run_a_flower_app(release, start, tmp_path):
    write_code(tmp_path)
    (tmp_path / "plan.toml").write_text(f'{PLAN}model = "flower"\n')
    address = f"127.0.0.1:{free_port()}"
    flags = "--plan plan.toml --flower app"
    old = start(release, f"peer {flags} --index 0 --state s0 --listen {address}")
    new = start(None, f"peer {flags} --index 1 --state s1 --peer {address}")
    for index, process in enumerate([old, new]):
        output_of(process)
        assert [row.neighbours for row in read_topology(tmp_path / f"s{index}")] == [
            [1 - index]
        ] * 4


LOADERS = """
import numpy as np
import torch
from torch.utils.data import DataLoader

def loaders(file):
    arrays = np.load(file)
    pairs = list(zip(torch.from_numpy(arrays["x"]), arrays["y"]))
    return tuple(DataLoader(pairs[first : first + 20], 10) for first in (0, 20, 40))

def site_0():
    return loaders("0.npz")

def site_1():
    return loaders("1.npz")
"""


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "released-momentum"])
def test_a_peer_of_4b47d8a9_and_a_new_one_learn_by_the_users_measure(method, start, tmp_path):
    write_code(tmp_path)
    (tmp_path / "sites.py").write_text(LOADERS)
    plan = f'n = 2\nrounds = 4\ndata = "own"\nmodel = "custom"\nmethod = "{method}"\n'
    plan += 'tailored = true\ntask = {metric = "surprise", direction = "min"}\n'
    (tmp_path / "plan.toml").write_text(plan)
    address = f"127.0.0.1:{free_port()}"
    code = "--import released_algorithm --model released_measured:Scaled"
    code += " --train released_measured:step --evaluate released_measured:evaluate"
    peers = []
    for index, (commit, contact) in enumerate([("4b47d8a9", "--listen"), (None, "--peer")]):
        write_samples(tmp_path / f"{index}.npz", "signals", index)
        flags = f"--plan plan.toml --index {index} --state s{index} --data sites:site_{index}"
        peers.append(start(commit, f"peer {flags} {code} {contact} {address}"))
    for index, process in enumerate(peers):
        output_of(process)
        state = tmp_path / f"s{index}"
        assert [row.neighbours for row in read_topology(state)] == [[1 - index]] * 4
        assert read_metrics(state)[-1].metrics["hits"] > 0.9
        assert json.loads((state / "traffic.json").read_bytes())["faults"].keys() <= {"late"}


@pytest.mark.ci("old node")
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("node", "commits"),
    [(None, ["a03253c9", None, None, "a03253c9"]), ("a03253c9", [None, "a03253c9", None, None])],
    ids=["old root", "old node"],
)
def test_in_a_crowd_with_a03253c9_nobody_is_declared_dead(node, commits, start, tmp_path):
    plan = "n = 20\nrounds = 12\nmatching = {l = 4, k = 2}\npartition.train_per_peer = 50\n"
    (tmp_path / "plan.toml").write_text(plan)
    address = f"127.0.0.1:{free_port()}"
    start(node, f"bootstrap --plan plan.toml --listen {address} --state node")
    hosts = [
        start(commit, f"peer --bootstrap {address} --replicas 5 --index {5 * i} --state s{i}")
        for i, commit in enumerate(commits)
    ]
    with ThreadPoolExecutor() as readers:  # a full pipe would stop its writer
        lines = "".join(readers.map(output_of, hosts)).splitlines()
    assert [line for line in lines if line.endswith(" dead") or "unknown kind" in line] == []
    states = list(tmp_path.glob("s*/replica-*"))
    assert len(states) == 20
    for state in states:
        assert [(row.t, row.missing) for row in read_metrics(state)] == [
            (t + 1, 0) for t in range(12)
        ]
