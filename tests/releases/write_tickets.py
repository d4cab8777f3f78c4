"""Write the archive of a release with tickets, blends, `simulate sites` and pretrained models.

    git worktree add ../release COMMIT
    PYTHONPATH=../release python tests/releases/write_tickets.py tests/releases/COMMIT.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    invited/                    a node's folder with open rounds, its devices' states, and tickets
    finished/, interrupted/     the states of a federation by `auto`, and those after `CUT` rounds
    sites/                      a folder of `simulate sites`, without its page and pictures
    head/, base/                the states of a pretrained head, and its base
    exports/                    the models of `EXPORTS`, and finished.pt2
    answers.json                predictions, verdicts, and the digests of the plans

The archive holds no private key: `write_keys` derives the throwaway keys from the nodes' names.
"""

import asyncio
import hashlib
import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir, contextmanager
from pathlib import Path

import numpy as np
import pandas as pd
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from typer.testing import CliRunner

import panmesh
from panmesh import Peer, PeerSettings, Plan, export_model, load_model
from peer.cli.main import app
from simulations.running.launcher import free_port
from tests.releases.write import _remove_from_program, pack, simulate
from tests.support.bases import make_base, put_into_hub_cache, texts, write_texts
from tests.support.bootstrapped import federate, power_cut

DEVICES = {"north": "0.csv", "south": "1.csv", "west": "2.csv", "east": "3.csv", "lost": "3.csv"}
"""The table of each invited device. West was expelled. East and lost have not used their tickets,
and that of lost is revoked."""
MEMBERS = ("north", "south")
FORMER_HOST = "127.43.9.220"
"""The stored addresses are on loopback, but not where other programs listen."""
CUT = 4
SITES = ("sites", "costs.csv", "--label", "cost", "--site", "site", "--methods", "auto")
SITES += ("--rounds", "6", "--out")
EXPORTS = {
    "exports/finished.safetensors": "finished/peer-0",
    "exports/invited.safetensors": "invited/north",
    "exports/head.safetensors": "head/peer-0",
}
JUDGED = {
    "finished": ["finished/peer-0", "finished/peer-1"],
    "invited": ["invited/north", "invited/south"],
    "head": ["head/peer-0", "head/peer-1"],
}
"""The states that have a verdict."""
TEXTS = [text for _, text in texts(9, 12)]

# Without quantisation, whose rounding would amplify that of another processor.
_AUTO = """n = 2
rounds = 6
method = "auto"
data = "own"
table.label = "state"
training.batch = 10
network = {linger = 5.0, quantisation = 0}
"""
_HEAD = """n = 2
rounds = 4
method = "fedavg"
data = "own"
model = "hf:tests/tiny"
final.blend = true
table = {label = "topic", text = ["body"]}
training = {batch = 10, prior = true}
network.linger = 5.0
"""


def table(seed, rows=60):
    """Return a site's rows with missing cells, and one ward that the next site lacks."""
    rng = np.random.default_rng(20 + seed)
    age = rng.normal(50 + seed, 10, rows).round(1)
    ward = rng.choice(["east", ("west", "Süd")[seed % 2]], rows)
    risk = (age - 50) / 10 + (ward == "east") + np.sin(age / 2) + rng.normal(0, 0.5, rows)
    age[3::20] = np.nan
    labels = {"cost": (5000 + 1000 * risk).round(), "state": np.where(risk > 0.5, "ill", "well")}
    return pd.DataFrame({"ward": ward, "age": age, **labels})


def write_table(path, seed, rows=60):
    """Write a `table` whose label is `state`."""
    table(seed, rows).drop(columns="cost").to_csv(path, index=False)


def write_keys(folder):
    """Give the node and all devices below a folder the keys that follow from their names."""
    for name in ("node", *DEVICES):
        seed = hashlib.sha256(f"a throwaway key for the tests: {name}".encode()).digest()
        file = folder / name / ("bootstrap.pem" if name == "node" else "identity.pem")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch(0o600)
        file.write_bytes(
            Ed25519PrivateKey.from_private_bytes(seed).private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )


def _command(*words):
    """Return the arguments of a process that runs `bootstrap` with the code of this one."""
    folders = [str(Path(panmesh.__file__).parent), os.environ.get("PYTHONPATH")]
    return {
        "args": [sys.executable, "-m", "bootstrap", *map(str, words)],
        "env": os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, folders))},
    }


def bootstrap(*words):
    """Return what a `bootstrap` command prints, which must succeed."""
    return subprocess.check_output(**_command(*words), text=True)


@contextmanager
def serving(folder, address):
    """Run the bootstrap node of the federation below a folder."""
    command = _command("--state", folder / "node", "--listen", address)
    with subprocess.Popen(**command) as process:
        try:
            yield
        finally:
            process.terminate()


async def take_part(folder, contacts, enough):
    """Run devices until `enough` holds of their new rows, and return these by name.

    `contacts` has each device's `bootstrap`. Raises what a device raises.
    """
    rows, reached = {name: [] for name in contacts}, asyncio.Event()

    def start(name):
        def note(_, row):
            rows[name].append(row)
            if enough(rows):
                reached.set()

        settings = PeerSettings(state=folder / name, bootstrap=contacts[name], data=DEVICES[name])
        return asyncio.create_task(Peer(settings, on_round=note, worker=worker).run())

    with ThreadPoolExecutor(1) as worker:
        tasks = [*map(start, contacts), asyncio.create_task(reached.wait())]
        done, _ = await asyncio.wait(tasks, timeout=90, return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    for task in done:
        task.result()
    assert reached.is_set(), rows
    return rows


def verdicts_of(states):
    """Return the verdicts that `peer status` reads in some states, by the peer's name."""
    result = CliRunner().invoke(app, ["status", "--json", *states], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return {own["name"]: own["verdict"] for own in json.loads(result.stdout)["peers"]}


def answers_of(path):
    """Return what the model of a state or an export says."""
    is_head = "head" in str(path)
    model = load_model(path, model="hf:base" if is_head else None)
    inputs = TEXTS if is_head else pd.read_csv("new.csv")
    return {
        "plan": model.checkpoint.plan,
        "round": model.checkpoint.t,
        "predictions": model.predict(inputs).tolist(),
        "scores": model.scores(inputs).tolist(),
    }


def _write_invited():
    folder, address = Path("invited"), f"{FORMER_HOST}:{free_port()}"
    node = folder / "node"
    write_keys(folder)
    task = ["--label", "state", "--task", "classification"]
    bootstrap("init", node, *task, "--pace", "0.2s", "--listen", address)
    text = (node / "plan.toml").read_text(encoding="utf-8")
    text = text.replace('rounds = "open"', 'rounds = 4\nuntil = "open"\nrenew = 4')
    (node / "plan.toml").write_text(text, encoding="utf-8")
    for name in DEVICES:
        ticket = bootstrap("invite", name, "--state", node, "--expires", "10000d")
        (folder / f"{name}.ticket").write_text(ticket, encoding="utf-8")

    def run(names, t):
        contacts = {name: [str(folder / f"{name}.ticket")] for name in names}
        reached = lambda rows: all(own and own[-1].t >= t for own in rows.values())  # noqa: E731
        asyncio.run(take_part(folder, contacts, reached))

    with serving(folder, address):
        run([*MEMBERS, "west"], 1)
        for name in ("west", "lost"):
            bootstrap("revoke", name, "--state", node)
        run(MEMBERS, 10)
    for file in folder.glob("*/*.pem"):
        file.unlink()


def _write_head():
    # By its name on the hub, because a card holds the whole path of a folder.
    base = make_base("bert", Path("base"))
    put_into_hub_cache(base, Path(os.environ["HF_HUB_CACHE"]), "tests/tiny")
    for index in range(2):
        write_texts(Path(f"texts-{index}.csv"), index, 60)
    Path("head.toml").write_text(_HEAD, encoding="utf-8")
    federate(Plan.load(Path("head.toml")), Path("head"), "texts-{}.csv", real=True)


def main(archive):
    """Write the stores into the working directory, and pack them."""
    places = (sys.prefix, Path(panmesh.__file__).parent, Path.cwd().parent)
    folders = [str(folder).encode() for folder in places]
    for seed in range(4):
        write_table(f"{seed}.csv", seed)
    pd.concat([table(4, 10), table(5, 10)])[["age", "ward"]].to_csv("new.csv", index=False)
    costs = [table(seed, 50).assign(site=name) for seed, name in enumerate(MEMBERS)]
    pd.concat(costs).drop(columns="state").to_csv("costs.csv", index=False)
    Path("auto.toml").write_text(_AUTO, encoding="utf-8")

    with power_cut(CUT, Path("interrupted")):
        federate(Plan.load(Path("auto.toml")), Path("finished"), "{}.csv", real=True)
    _write_invited()
    _write_head()
    simulate(*SITES, "sites")
    Path("exports").mkdir()
    for export, state in EXPORTS.items():
        export_model(state, export)
    export_model("finished/peer-0", "exports/finished.pt2")
    _remove_from_program(Path("exports/finished.pt2"), folders)

    states = sorted(file.parent for file in Path().glob("*/*/model.json"))
    models = [*states, *map(Path, EXPORTS), *sorted(Path().glob("sites/models/*/*"))]
    verdicts = {name: verdicts_of(own) for name, own in JUDGED.items()}
    parts = {part for own in verdicts.values() for v in own.values() for part in v["parts"]}
    assert parts >= {"federated", "linear", "trees"}, parts
    answers = {
        "models": {path.as_posix(): answers_of(path) for path in models},
        "verdicts": verdicts,
        "digests": {f.as_posix(): Plan.load(f).digest for f in sorted(Path().rglob("plan.toml"))},
    }
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    pack(archive, folders)


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as scratch:
        os.environ |= {"HF_HUB_OFFLINE": "1", "HF_HUB_CACHE": f"{scratch}/hub"}
        os.environ["PANMESH_CACHE"] = f"{scratch}/cache"
        Path(scratch, "stores").mkdir()
        with chdir(Path(scratch, "stores")):
            main(target)
