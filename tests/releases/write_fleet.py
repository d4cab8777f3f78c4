"""Write the archive of a release with fleets: one ticket for all, a pin, and a cap on bytes.

    git worktree add ../release COMMIT
    cp tests/releases/{write*,users_code}.py ../release/tests/releases
    PYTHONPATH=../release python tests/releases/write_fleet.py tests/releases/COMMIT-fleet.tar.xz

The code on PYTHONPATH writes every store. Never write an archive again with later code. The tests
resume the stores with the functions below, so these functions are a program of that release, too.

    image.ticket    a ticket for four devices, of which north and south have used two
    fleet/node      the node of a federation with open rounds, a user's module and a user's step
    fleet/north     a device whose first model is pinned
    fleet/south     a device that has used its `CAP` of bytes for the day
    answers.json    predictions, the lists of `peer rollback`, the digest, and the time of writing

The archive holds no private key: `write_keys` derives them.
"""

import asyncio
import json
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, chdir
from pathlib import Path

import panmesh
from panmesh import Peer, PeerSettings, Plan, load_model
from simulations.running.launcher import free_port
from tests.releases.users_code import samples, write_code, write_samples
from tests.releases.write import pack
from tests.releases.write_sums import make_paths_relative, peer
from tests.releases.write_tickets import DEVICES, FORMER_HOST, bootstrap, serving, write_keys

FLEET = Path("fleet")
NORTH = FLEET / "north"
SOUTH = FLEET / "south"
PINNED = 1
CAP = "100kB"
_PLAN = """rounds = 2
until = "open"
renew = 2
pace = 1.0
method = "auto"
data = "own"
model = "custom"
tailored = true
training.batch = 10
"""


def first_start(name, *addresses):
    """Return the settings with which a device of the image starts for the first time."""
    return {
        "bootstrap": ["image.ticket", *addresses],
        "name": name,
        "data": f"{name}.npz",
        "model": "released_modules:Net",
        "train": "released_modules:step",
    }


@asynccontextmanager
async def running(**settings_by_name):
    """Run devices during the block, which gets their new rows by name. Raises what they raise."""
    rows = {name: [] for name in settings_by_name}

    def device(name):
        settings = PeerSettings(state=FLEET / name, **settings_by_name[name])
        return Peer(settings, on_round=lambda _, row: rows[name].append(row), worker=worker)

    with ThreadPoolExecutor(1) as worker:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(device(name).run()) for name in rows]
            yield rows
            for task in tasks:
                task.cancel()


async def until(condition, seconds=300):
    """Wait for a condition. Raises TimeoutError."""
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.2)


def listed(state):
    """Return what `peer rollback` lists."""
    return json.loads(peer("rollback", "--state", state, "--json"))


def answers_of(state):
    """Return what the model says that a state has in use."""
    model = load_model(state)
    scores = model.scores(samples("signals", 9, 6)[0])
    return {"round": model.checkpoint.t, "scores": scores.tolist()}


async def _learn():
    def keep_two_models():
        return all((state / "kept/2").exists() for state in (NORTH, SOUTH))

    south = first_start("south") | {"daily_bytes": "1GB"}
    async with running(north=first_start("north"), south=south):
        await until(keep_two_models)
    async with running(south={"daily_bytes": CAP}):
        await until(lambda: "are used" in (SOUTH / "health.json").read_text(encoding="utf-8"))


def main(archive):
    """Write the stores into the working directory, and pack them."""
    write_code()
    write_keys(FLEET)
    for seed, name in enumerate(DEVICES):
        write_samples(f"{name}.npz", "signals", seed)
    Path("plan.toml").write_text(_PLAN, encoding="utf-8")
    node = FLEET / "node"
    address = f"{FORMER_HOST}:{free_port()}"
    bootstrap("init", node, "--plan", "plan.toml", "--listen", address)
    uses = ["--uses", 4, "--expires", "10000d"]
    bootstrap("invite", "image", "--state", node, *uses, "--out", "image.ticket")
    with serving(FLEET, address):
        asyncio.run(_learn())

    newest = answers_of(NORTH)
    peer("rollback", PINNED, "--state", NORTH)
    answers = {
        "time": time.time(),
        "digest": Plan.load(node / "plan.toml").digest,
        "newest": newest,
        "models": {state.name: answers_of(state) for state in (NORTH, SOUTH)},
        "listed": {state.name: listed(state) for state in (NORTH, SOUTH)},
    }
    assert answers["models"]["north"]["round"] < newest["round"]
    Path("answers.json").write_text(json.dumps(answers), encoding="utf-8")
    make_paths_relative()
    for file in Path().rglob("*.pem"):
        file.unlink()
    places = (sys.prefix, Path(panmesh.__file__).parent, Path(__file__).parent, Path.cwd())
    pack(archive, [str(folder).encode() for folder in places])


if __name__ == "__main__":
    target = Path(sys.argv[1]).resolve()
    with (
        tempfile.TemporaryDirectory() as scratch,
        tempfile.TemporaryDirectory() as home,
        chdir(scratch),
    ):
        os.environ["XDG_STATE_HOME"] = home  # for the spare copies of floors and budgets
        sys.path.insert(0, scratch)
        main(target)
