"""What leaves of `evaluate`, of a Flower app and of an `Algorithm`, as what-leaves.md says it."""

import msgpack
import numpy as np
import pytest

from panmesh import Algorithm, Plan, UserError, method
from peer.cli.observe import look_once
from peer.observing.members import FederationObserver
from tests.own_code.opaque import devices, programs
from tests.privacy.devices import sent_by
from tests.support.registered import forgets_own_methods  # noqa: F401
from tests.support.simulator.story import OF_APP
from tests.support.simulator.world import World
from tests.support.wiretap import Wiretap

pytestmark = [pytest.mark.simulated, pytest.mark.ci]

BY_HITS = {"model": "custom", "metric": "hits", "direction": "max"}


def step(module, batches, t):
    programs.step(module, batches, t)
    return {"canary_of_step": 1.0}


def evaluate(module, batches):
    samples = sum(len(labels) for _, labels in batches)
    return {
        "hits": programs.hits(module, batches),
        "canary_age": 87.0,
        "canary_of_samples": np.resize([10.0, 20.0], samples),
        "note": "canary_text",
        **{f"more_{number}": number for number in range(40)},
    }


def join_with_module(world, names):
    for index, name in enumerate(names):
        device = world.invite(name)
        device.settings |= devices.CODE | {"data": f"{devices.HERE}:loaders({index})"}
        device.settings |= {"train": f"{__name__}:step", "evaluate": f"{__name__}:evaluate"}
        device.start()
    return [*world.sites.values()]


async def metrics_seen(world, site):
    """Return the named numbers of a site's last round, as the operator and a member get them."""
    other = next(member for member in world.sites.values() if member is not site)

    async def look(state):
        log = await look_once(FederationObserver.of_state(state))
        return log.rows_of(site.row.index)[-1].metrics

    return [await asking.run(look(asking.state)) for asking in (world.node, other)]


@pytest.mark.ci("models")
@pytest.mark.parametrize("share", ["models", "sums"])
async def test_every_number_of_evaluate_leaves_unless_only_sums_do(tmp_path, monkeypatch, share):
    tap = Wiretap(monkeypatch)
    async with World(tmp_path, **BY_HITS, share=share, keys={"rounds": 1}) as world:
        sites = join_with_module(world, "abc" if share == "sums" else "ab")
        await world.until(lambda: all(site.has_model for site in sites))
        own = sites[0].row.metrics
        seen = await metrics_seen(world, sites[0])
    assert (own["canary_age"], own["canary_of_samples"], len(own)) == (87, 15, 32)
    assert seen == [own if share == "models" else {}] * 2
    sent = sent_by(tap, [None])
    assert (b"canary" in sent) == (share == "models")
    assert b"canary_text" not in sent
    assert b"canary_of_step" not in sent


@pytest.mark.ci("models")
@pytest.mark.parametrize("share", ["models", "sums"])
async def test_every_metric_of_an_app_leaves_unless_only_sums_do(tmp_path, monkeypatch, share):
    tap = Wiretap(monkeypatch)
    async with World(tmp_path, model="flower", share=share, keys=OF_APP | {"rounds": 1}) as world:
        sites = world.join(*("abc" if share == "sums" else "ab"))
        await world.until(lambda: all(site.has_model for site in sites))
        own = sites[0].row.metrics
        seen = await metrics_seen(world, sites[0])
    assert own["train_counted"] == 1
    assert seen == [own if share == "models" else {}] * 2
    assert (b"train_counted" in sent_by(tap, [None])) == (share == "models")


@pytest.mark.usefixtures("forgets_own_methods")
async def test_an_algorithm_sends_what_it_returns_and_no_network(tmp_path, monkeypatch):
    tap, arrived = Wiretap(monkeypatch), {}

    @method("telling")
    class Telling(Algorithm):
        def send(self, now):
            self.kept = np.frombuffer(b"canary_of_state", np.uint8)
            record = np.frombuffer(b"canary_record", np.uint8)
            return {1: {"canary_name": record}} if now.index == 0 else {}

        def mix(self, now, received):
            if received:
                arrived[now.index] = received[0]["canary_name"].tobytes()
            return now.trained

    with pytest.raises(UserError, match="telling needs single models"):
        Plan.from_toml('n = 3\nmethod = "telling"\nshare = "sums"')

    keys = {"rounds": 1, "n": 3, "method": "telling", "matching": {"k": 2}, "pace": None}
    async with World(tmp_path, model="flower", method="dpsgd", keys=OF_APP | keys) as world:
        sites = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in sites))
    assert arrived == {1: b"canary_record"}
    assert b"canary_of_state" not in sent_by(tap, [None])
    headers = [frames[0] for way, frames in tap.sent[None] if way == "zmq"]
    kinds = {msgpack.unpackb(header)["kind"] for header in headers}
    assert kinds & {"arrays", "model", "parcel", "sketches"} == {"arrays"}
