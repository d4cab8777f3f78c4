"""What a device writes to its state, and a disk that takes no more. -s shows the figures."""

import errno
import json
import os
from collections import Counter
from pathlib import Path

import numpy as np
import pytest

from peer.base.audit import RESERVE, read_audit
from peer.errors import StateError
from peer.learning.blend.blend import within
from peer.runtime.health.vitals import HealthFile
from peer.storage.checkpoint import USABLE, newest_checkpoint, usable_checkpoint
from peer.storage.sums import HELD
from tests.support.simulator.seams import simulate, simulated
from tests.support.simulator.world import World

PACE = 600
RENEWAL = 10


def module(_, classes):
    """Return a network of 50,436 weights for signals [3, 64] of four classes."""
    from torch import nn

    return nn.Sequential(nn.Flatten(), nn.Linear(192, 256), nn.ReLU(), nn.Linear(256, classes))


def join_with_signals(world, name, shape, count=80):
    site = world.invite(name)
    labels = np.arange(count) % 4
    waves = np.sin(np.arange(64) * (1 + labels[:, None, None]) / 8)
    noise = np.random.default_rng(ord(name)).normal(0, 4, (count, 3, 64))
    np.savez(site.table, x=np.float32(waves + noise).reshape(count, *shape), y=labels)
    site.settings["model"] = f"{__name__}:module"
    site.start()
    return site


async def written_during(world, seconds):
    """Return the bytes that each site writes meanwhile, by the first word of a file's place."""
    written = {name: Counter() for name in world.sites}
    replace = os.replace
    refresh = HealthFile._refresh

    def count(path, size):
        site, place, *_ = Path(path).relative_to(world.folder).parts
        if site in written:
            written[site][place.replace("-", ".").split(".")[0]] += size

    def count_logs(sign):
        for log in world.folder.glob("*/*.jsonl"):
            count(log, sign * log.stat().st_size)

    def replacing(source, target):
        if (new := Path(source).stat()).st_nlink == 1:
            # A log counts by its size at the end, and so with what it loses here.
            count(target, target.stat().st_size if target.suffix == ".jsonl" else new.st_size)
        replace(source, target)

    def refreshing(health, report):
        if is_written := refresh(health, report):
            file = health._state.path / "health.json"
            count(file, file.stat().st_size)
        return is_written

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "replace", replacing)
        patch.setattr(HealthFile, "_refresh", refreshing)
        count_logs(-1)
        await world.wait(seconds)
        count_logs(1)
    return written


@pytest.mark.release
@pytest.mark.parametrize(
    ("method", "shape"),
    [("auto", (3, 64)), ("panm-grad", (3, 64)), ("cfl", (3, 64)), ("auto", (192,))],
)
@simulated
async def test_a_round_at_rest_writes_at_most_one_and_a_half_models(tmp_path, method, shape):
    async with World(tmp_path, model="custom", min_peers=3, keys={"method": method}) as world:
        sites = [join_with_signals(world, name, shape) for name in "abc"]
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(PACE / 2)
        before = sites[0].round
        written = await written_during(world, RENEWAL * PACE)
        assert sites[0].round == before + RENEWAL
    model = newest_checkpoint(sites[0].state).model.nbytes
    models = [own.total() / RENEWAL / model for own in written.values()]
    for own, total in zip(written.values(), models, strict=True):
        by_file = {name: size // RENEWAL for name, size in own.items()}
        print(f"{method} {shape}: {total:.2f} models a round; in bytes: {by_file}")
    assert 1 < min(models) <= max(models) <= 1.5


async def final_models(folder, rounds, *, kill_after=None):
    """Return the models of a paced run with outer momentum, whose devices may all be killed."""
    folder.mkdir()
    keys = {"pace": 30, "n": 2, **rounds}
    async with World(folder, model="custom", keys=keys) as world:
        sites = world.join("a", "b")
        if kill_after:
            await world.until(lambda: all(site.round == kill_after for site in sites))
            for site in sites:
                await site.kill()
                assert newest_checkpoint(site.state).from_before.previous
            for site in sites:
                site.start()
        await world.until(lambda: all(site.round == 8 for site in sites))
    return [newest_checkpoint(site.state).model for site in sites]


@pytest.mark.ci("after the first model")
@pytest.mark.parametrize(
    ("rounds", "t"),
    [({"until": 8, "rolling": True}, 6), ({"rounds": 8, "until": 8, "rolling": False}, 3)],
    ids=["after the first model", "before it"],
)
def test_a_run_that_resumes_at_rest_repeats_in_every_bit(tmp_path, rounds, t):
    resumed = simulate(lambda: final_models(tmp_path / "resumed", rounds, kill_after=t))
    whole = simulate(lambda: final_models(tmp_path / "whole", rounds))
    np.testing.assert_array_equal(resumed, whole)


@pytest.mark.release
@pytest.mark.parametrize("damaged", [None, HELD, USABLE])
@simulated
async def test_common_models_are_not_written_in_each_round(tmp_path, damaged):
    async with World(tmp_path, min_peers=3, keys={"pace": 30}) as world:
        sites = world.join(*"abc")
        await world.until(lambda: all(site.round == 6 for site in sites))
        a = sites[0]
        before = within("making/common/", usable_checkpoint(a.state).local)
        assert before
        for site in sites:
            await site.kill()
        assert not within("making/common/", newest_checkpoint(a.state).local)
        if damaged:
            (a.state / damaged).write_bytes(b"")
        for site in sites:
            site.start()
        await world.until(lambda: a.round > 4 + RENEWAL, 600)
    renewed = usable_checkpoint(a.state)
    assert renewed.t > 6
    np.testing.assert_equal(within("making/common/", renewed.local), before)


@pytest.mark.parametrize("first", ["audit", "checkpoint", "health", "admission"])
@simulated
async def test_a_full_disk_is_told_wherever_it_strikes_first(tmp_path, first):
    async with World(tmp_path, keys={"pace": 30}) as world:
        a, _ = world.join("a", "b")
        await world.until(lambda: a.has_model)
        a.may_exit = True
        refused = []
        write = os.write
        replace = os.replace

        def check_room(name):
            if refused or name.startswith(first):
                refused.append(name)
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

        def writing(descriptor, content):
            if descriptor == a.peer._audit._file and (a.state / RESERVE).exists():
                check_room("audit")
            return write(descriptor, content)

        def replacing(source, target):
            if Path(target).parent == a.state:
                check_room(Path(target).name)
            replace(source, target)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(os, "write", writing)
            patch.setattr(os, "replace", replacing)
            if first == "admission":
                world.join("c")
            await world.until(lambda: not a.is_running)
        assert isinstance(a.error, StateError)
        assert os.strerror(errno.ENOSPC) in a.error.message
        assert not a.logged("Traceback")
        health = json.loads((a.state / "health.json").read_bytes())
        assert health["condition"]["ending"] == "disk-full"
        assert health["error"].startswith("cannot write")
        assert "disk-full" in json.dumps((await world.status()).summary)
        assert read_audit(a.state)[1] == 0
        last = a.round
        a.start()
        await world.until(lambda: a.round > last)
