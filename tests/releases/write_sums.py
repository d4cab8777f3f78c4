"""Write the archive of a release with masked sums, floors, budgets, audits and changes.

    git worktree add ../release COMMIT
    PYTHONPATH=../release python tests/releases/write_sums.py tests/releases/COMMIT.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code.

    changed/        a federation that shares only sums, and whose label was changed once
    noisy/          a federation that has spent epsilon 4; west has left it
    exports/        the site's model and the common model of north, in each federation
    answers.json    predictions, audits, and the digests of the plans

All devices have floors. The archive holds no private key: `write_keys` derives them.
"""

import asyncio
import json
import os
import shlex
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

from typer.testing import CliRunner

import panmesh
from panmesh import PeerSettings, Plan
from peer.base.files.checksummed import _checksum
from peer.cli.main import app
from peer.runtime.owner.floors import Floors
from simulations.running.launcher import free_port
from tests.releases.write import pack
from tests.releases.write_tickets import (
    FORMER_HOST,
    answers_of,
    bootstrap,
    serving,
    table,
    take_part,
    write_keys,
)

MEMBERS = ("north", "south", "west")
FLOORS = {"changed": {"share": "sums"}, "noisy": {"share": "sums", "epsilon": 6}}
ROUNDS = 4


def peer(*words):
    """Return what a `peer` command prints, which must succeed."""
    result = CliRunner().invoke(app, [*map(str, words)], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.stdout


def audit_of(state):
    """Return what `peer audit` says of a state."""
    return peer("audit", "--state", state, "--csv")


def _found(folder, *flags):
    """Found a federation whose devices have their tickets and floors; return its address."""
    node = folder / "node"
    address = f"{FORMER_HOST}:{free_port()}"
    write_keys(folder)
    task = ["--label", "state", "--task", "classification", "--omit", "cost"]
    bootstrap("init", node, *task, "--pace", "1h", "--listen", address, *flags)
    text = (node / "plan.toml").read_text(encoding="utf-8")
    text = text.replace('rounds = "open"', f'rounds = {ROUNDS}\nuntil = "open"\nrenew = 4')
    (node / "plan.toml").write_text(text, encoding="utf-8")
    for name in MEMBERS:
        bootstrap("invite", name, "--state", node, "--out", folder / f"{name}.ticket")
        Floors.of(PeerSettings(state=folder / name, **FLOORS[folder.name])).keep(folder / name)
    return address


async def _learn_with_consent(folder, contacts, enough):
    """Run devices whose owners agree to what they are asked, as floors need since 0.5.0."""
    learning = asyncio.create_task(take_part(folder, contacts, enough))
    while not learning.done():
        for file in folder.glob("*/consent.json"):
            if json.loads(file.read_bytes())["asked"]:
                said = peer("agree", "--state", file.parent)
                peer(*shlex.split(said.partition("To agree, run: peer")[2]))
        await asyncio.wait([learning], timeout=1)
    await learning


def make_paths_relative():
    """Take the working directory out of the files in which devices remember their data."""
    for file in [*Path().rglob("data.json"), *Path().rglob("table.json")]:
        fields = json.loads(file.read_text(encoding="utf-8").replace(f"{Path.cwd()}/", ""))
        del fields["checksum"]
        file.write_text(json.dumps(fields | {"checksum": _checksum(fields)}), encoding="utf-8")


def _learn(folder, address):
    def has_model(rows):
        return all(own and own[-1].t == ROUNDS for own in rows.values())

    contacts = {name: [str(folder / f"{name}.ticket")] for name in MEMBERS}
    with serving(folder, address):
        asyncio.run(_learn_with_consent(folder, contacts, has_model))
        if folder.name == "noisy":
            peer("leave", "--state", folder / "west", "--yes")


def main(archive):
    """Write the stores into the working directory, and pack them."""
    for seed in range(3):
        table(seed, 150).to_csv(f"{seed}.csv", index=False)
    table(4, 100).to_csv("example.csv", index=False)
    table(5, 20)[["age", "ward"]].to_csv("new.csv", index=False)

    changed = Path("changed")
    address = _found(changed, "--share", "sums")
    _learn(changed, address)
    task = ["--label", "cost", "--task", "regression", "--omit", "state"]
    bootstrap("change", "--state", changed / "node", *task)
    _learn(changed, address)
    _learn(Path("noisy"), _found(Path("noisy"), "--epsilon", 4, "--example", "example.csv"))

    Path("exports").mkdir()
    for name in FLOORS:
        export = ["export", "--state", f"{name}/north", "--out"]
        peer(*export, f"exports/{name}.safetensors")
        peer(*export, f"exports/{name}-common.safetensors", "--common")
    make_paths_relative()
    for file in [*Path().rglob("*.pem"), *Path().rglob("*.ticket")]:
        file.unlink()
    models = [*(file.parent for file in Path().rglob("model.json")), *Path("exports").iterdir()]
    states = [f"{folder}/{name}" for folder in FLOORS for name in MEMBERS]
    answers = {
        "models": {path.as_posix(): answers_of(path) for path in sorted(models)},
        "audits": {state: audit_of(state) for state in states},
        "digests": {f.as_posix(): Plan.load(f).digest for f in sorted(Path().rglob("plan.toml"))},
    }
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    places = (sys.prefix, Path(panmesh.__file__).parent, Path.cwd())
    pack(archive, [str(folder).encode() for folder in places])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with (
        tempfile.TemporaryDirectory() as scratch,
        tempfile.TemporaryDirectory() as home,
        chdir(scratch),
    ):
        os.environ["XDG_STATE_HOME"] = home  # for the spare copies of floors and budgets
        main(target)
