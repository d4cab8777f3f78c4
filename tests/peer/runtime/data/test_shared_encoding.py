"""Whole peers with tables of their own get one encoding, and keep it with their model."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from pydantic import SecretStr

from bootstrap.server import BootstrapNode
from peer.data.encoding.summary import merge
from peer.data.loading.loading import read_data
from peer.errors import StateError, UserError
from peer.joining.agreement import protocol
from peer.network.security.identity import IdentityKey
from peer.network.security.membership_file import Credentials, found
from peer.plan import Plan
from peer.plan.tables.data import Encoding
from peer.rounds.live.gossip import GossipRounds, Result
from peer.runtime.node import Peer
from peer.runtime.runner import host
from peer.settings import PeerSettings
from peer.storage.run_directory import HEALTH
from peer.storage.state import CARD_COPY, MODEL_CARD, StateDirectory
from tests.peer.joining.test_agreement import until
from tests.peer.network.swarm.test_schema_agreement import plan as small
from tests.support.mosquitto import PASSWORD, mosquitto, needs_mosquitto

pytestmark = pytest.mark.simulated

AT_A_BROKER = [pytest.mark.ci, pytest.mark.real("MQTT"), needs_mosquitto]


def table(folder: Path, site: int, rows: int = 80) -> str:
    """Write a table with a scale, a category and a class of its own; return its spec."""
    rng, path = np.random.default_rng(site), folder / f"{site}.csv"
    lines = [
        f"{rng.normal(100 + 9 * site, 5):.4f},ward {site},{f'kind {site}' if row % 2 else 'well'}"
        for row in range(rows)
    ]
    path.write_text("\n".join(["pulse,ward,y", *lines]))
    return f"csv:{path}#label=y"


def begin(folder: Path, site: int, plan: Plan | None = None, **given: Any) -> asyncio.Task[Result]:
    usual = {"state": folder / str(site), "data": table(folder, site), "index": site}
    settings = PeerSettings(listen="127.0.0.1:0", **usual | given)
    return asyncio.create_task(asyncio.wait_for(Peer(settings, plan=plan).run(), 90))


def stored(result: Result) -> Encoding:
    return Encoding.model_validate(json.loads((result.state / MODEL_CARD).read_text())["encoding"])


def merged(folder: Path, plan: Plan, *sites: int) -> Encoding:
    summaries = {i: read_data(table(folder, i), plan, index=i).summary() for i in sites}
    return merge({i: summary for i, summary in summaries.items() if summary}, plan)


@asynccontextmanager
async def serving(plan: Plan, **given: Any) -> AsyncIterator[BootstrapNode]:
    async with BootstrapNode(plan, listen="127.0.0.1:0", **given) as node:
        task = asyncio.create_task(node.serve())
        try:
            yield node
        finally:
            await stop(task)


async def stop(*tasks: asyncio.Task[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.ci("keys", "two nodes", "broker and keys")
@pytest.mark.parametrize(
    "way",
    [
        "keys",
        pytest.param("two nodes", marks=pytest.mark.ci),
        pytest.param("broker", marks=AT_A_BROKER),
        pytest.param("broker and keys", marks=AT_A_BROKER),
    ],
)
async def test_peers_store_the_merge_of_all_summaries(tmp_path: Path, way: str) -> None:
    plan, credentials = small(n=3), None
    given: dict[str, Any] = {}
    if "keys" in way:
        given["federation"] = file = tmp_path / "federation.toml"
        found(file, tmp_path, token=True)
        credentials = Credentials(IdentityKey.load(tmp_path / "bootstrap.pem"), file)
    async with AsyncExitStack() as stack:
        if "broker" in way:
            broker = stack.enter_context(mosquitto(tmp_path / "broker"))
            given |= {"mqtt": f"{broker.url}/panmesh", "mqtt_ca": broker.ca}
            given["mqtt_password"] = SecretStr(PASSWORD)
        else:
            given["bootstrap"] = [
                (await stack.enter_async_context(serving(plan, credentials=credentials))).address
                for _ in range(2 if way == "two nodes" else 1)
            ]
        results = await asyncio.gather(*(begin(tmp_path, i, plan, **given) for i in range(3)))
    assert set(map(stored, results)) == {merged(tmp_path, plan, 0, 1, 2)}
    assert stored(results[0]).classes == ("kind 0", "kind 1", "kind 2", "well")


@pytest.mark.ci
async def test_a_restarted_coordinator_serves_the_encoding_when_all_members_are_gone(
    tmp_path: Path,
) -> None:
    plan = small(n=3, min_peers=2, method="fedavg")
    async with serving(plan, state=tmp_path / "node") as node:
        await asyncio.gather(*(begin(tmp_path, i, bootstrap=[node.address]) for i in (1, 2)))
    async with serving(plan, state=tmp_path / "node") as node:
        late = await begin(tmp_path, 0, bootstrap=[node.address], data=table(tmp_path, 1))
    assert stored(late) == merged(tmp_path, plan, 1, 2)


@pytest.mark.ci
async def test_peers_that_restart_before_round_1_agree_anew(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving(small()) as node:
        at = [node.address]
        with monkeypatch.context() as patch:
            patch.setattr(GossipRounds, "run", lambda _: asyncio.Event().wait())
            first = [begin(tmp_path, i, bootstrap=at, data=table(tmp_path, 7)) for i in range(2)]
            await until(lambda: len(node.registered) == 2)
            await stop(*first)
        results = await asyncio.gather(*(begin(tmp_path, i, bootstrap=at) for i in range(2)))
    assert set(map(stored, results)) == {merged(tmp_path, small(), 0, 1)}


async def test_a_waiting_peer_is_healthy_and_a_peer_with_arrays_is_refused(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", logger=protocol.log.name)
    np.savez(tmp_path / "a.npz", x=np.linspace(0, 1, 80).reshape(40, 2), y=np.arange(40) % 2)
    async with serving(small()) as node:
        waiting = begin(tmp_path, 1, bootstrap=[node.address])
        await until(lambda: "waiting for the start: 1 of 2 present" in caplog.text)
        await until((tmp_path / "1" / HEALTH).exists)
        with pytest.raises(UserError, match="peer 1 has a table with named columns; this peer"):
            await begin(tmp_path, 0, bootstrap=[node.address], data=f"npz:{tmp_path}/a.npz")
        assert not waiting.done()
        await stop(waiting)


@pytest.mark.ci
async def test_a_stored_model_keeps_its_scale_and_its_split(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def run(rows: int) -> Result:
        settings = PeerSettings(
            index=0, replicas=2, state=tmp_path / "s", data=table(tmp_path, 0, rows)
        )
        return (await host(settings, plan=small()))[0]

    path = (await run(80)).state
    card = json.loads((path / MODEL_CARD).read_bytes())
    with StateDirectory(path) as state:
        before = state.sides()
    for lost in (MODEL_CARD, CARD_COPY):
        (path / lost).unlink()
        await run(120)
        # Only the ranges of the site's values follow the new rows.
        found = json.loads((path / MODEL_CARD).read_bytes())
        assert found["site"]["ranges"] != card["site"]["ranges"]
        assert found == card | {"site": card["site"] | {"ranges": found["site"]["ranges"]}}
    assert "40 samples are new" in caplog.text
    with StateDirectory(path) as state:
        after = state.sides()
    assert before is not None
    assert after is not None
    assert set(before.train) < set(after.train)
    assert set(before.test) <= set(after.test)
    for lost in (MODEL_CARD, CARD_COPY):
        (path / lost).write_text("{")
    with pytest.raises(StateError, match=r"the encoding of the model in .* is lost"):
        await run(120)
