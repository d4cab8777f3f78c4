"""Brokers that refuse a plan, keep retained messages back, or show peers of another version."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiomqtt
import msgpack
import numpy as np
import pytest
import zmq.asyncio
from paho.mqtt.subscribeoptions import SubscribeOptions

from peer.cli.observe import publish
from peer.errors import UserError
from peer.joining import discovery
from peer.joining.discovery import Discovery, Register, open_plan, seal
from peer.network.mqtt import index_election
from peer.network.mqtt.client import Login
from peer.network.security.identity import IdentityKey, SignedPurpose
from peer.network.transport import versions
from peer.network.wire.fields import PROTOCOL
from tests.peer.joining.test_mqtt_federation import PLAN, MqttFederation, mqtt_federation
from tests.peer.network.mqtt.test_client import Client, client
from tests.support.mosquitto import Mosquitto, mosquitto, needs_mosquitto
from tests.support.waiting import until

pytestmark = needs_mosquitto

MANUAL = Path(__file__).parents[3] / "docs" / "reference/running.md"


def block_of_manual(word: str) -> list[str]:
    """Return the lines of the manual's code block that has a word."""
    blocks = MANUAL.read_text(encoding="utf-8").split("```")[1::2]
    return next(block for block in blocks if word in block).splitlines()[1:]


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_election, "SETTLE", 0.2)
    monkeypatch.setattr(discovery, "ASK_AGAIN", 0.05)
    monkeypatch.setattr(versions, "PATIENCE", 0.1)


async def test_a_plan_that_the_broker_refuses_is_not_called_published(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.cli.observe.ECHO", 0.3)
    with (
        mosquitto(tmp_path, access="topic read panmesh/town/#") as server,
        pytest.raises(UserError, match="has not taken the plan") as caught,
    ):
        await publish(server.login, PLAN, IdentityKey.generate())
    assert "write and read panmesh/town/plan" in caught.value.hint


async def test_the_manuals_access_list_lets_the_root_publish(tmp_path: Path) -> None:
    access = "\n".join(block_of_manual("pattern read")).replace("user root", "user panmesh")
    root = IdentityKey.generate()
    with mosquitto(tmp_path, access=access) as server:
        for seed in (1, 2):  # the second replaces a retained one
            await publish(server.login, PLAN.model_copy(update={"seed": seed}), root)
        async with client(server.login, "late") as late:
            await until(lambda: late.heard)
    assert open_plan(late.heard["panmesh/town/plan"], root.public, "town")[0].seed == 2


@pytest.mark.parametrize("fault", ["none", "queue", "wildcards"])
@pytest.mark.usefixtures("quick")
async def test_a_newcomer_takes_no_held_index_if_retained_claims_are_missing(
    fault: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    plan = PLAN.model_copy(update={"n": 25})
    keys = [IdentityKey.generate() for _ in range(plan.n - 1)]
    server = Mosquitto(tmp_path)
    server.prepare()
    monkeypatch.setattr(discovery, "RENEW", 3600.0)
    monkeypatch.setattr(discovery, "SETTLE", 60.0 if fault == "none" else 0.2)
    if fault == "queue":  # 20 in flight, and one more
        conf = tmp_path / "mosquitto.conf"
        conf.write_text(conf.read_text() + "max_queued_messages 1\n")
    elif fault == "wildcards":
        subscribe = aiomqtt.Client.subscribe
        none = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_DO_NOT_SEND)
        monkeypatch.setattr(
            aiomqtt.Client, "subscribe", lambda own, topic, **_: subscribe(own, topic, options=none)
        )
    heard: set[str] = set()
    newcomer = Discovery(
        server.login,
        key=IdentityKey.generate(),
        incarnation=1,
        admits=lambda peer: heard.add(peer) is None,
        blame=lambda *why: pytest.fail(str(why)),
        rng=np.random.default_rng(0),
    )

    async def say_claims(holders: Client, number: int) -> None:
        for index, key in enumerate(keys):
            if key.peer not in heard:
                said = Register(
                    plan=plan.digest, index=index, held=True, incarnation=1, number=number
                )
                message = seal(key, SignedPurpose.CLAIM, said, b"")
                holders.broker.hold(f"panmesh/town/claims/{key.peer}", message)
        await holders.broker.wait_settled()

    server.start()
    try:
        async with client(server.login, "holders") as holders, newcomer.connected():
            await say_claims(holders, 0)
            claiming = asyncio.create_task(newcomer.claim(plan, None))
            if fault != "none":
                await until(lambda: claiming.done() or "not sent all retained" in caplog.text)
                assert len(heard) < len(keys)
                while len(heard) < len(keys) and not claiming.done():
                    await say_claims(holders, time.time_ns() // 1000)
                    await asyncio.sleep(0.05)
                monkeypatch.setattr(discovery, "RENEW", 0.0)
            assert await claiming == plan.n - 1
    finally:
        server.kill()
    assert ("max_queued_messages" in caplog.text) == (fault != "none")


@pytest.mark.parametrize("as_in_the_manual", [True, False])
async def test_certificates_under_the_strict_checks_of_python_3_13(
    as_in_the_manual: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = Mosquitto(tmp_path)
    server.prepare()
    script = "\n".join(line.removeprefix("$ ") for line in block_of_manual("openssl req"))
    script = script.replace("DNS:broker.example", "IP:127.0.0.1")
    if not as_in_the_manual:
        script = script.replace("-addext keyUsage=critical,keyCertSign", "")
    await asyncio.to_thread(
        subprocess.run, ["sh", "-ec", script], cwd=tmp_path, check=True, capture_output=True
    )
    lenient = Login.tls_context

    def strict(login: Login) -> ssl.SSLContext:
        context = lenient(login)
        assert context is not None
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(Login, "tls_context", strict)
    server.start()
    try:
        if as_in_the_manual:
            await publish(server.login, PLAN, IdentityKey.generate())
            return
        with pytest.raises(UserError, match="cannot be verified") as caught:
            await publish(server.login, PLAN, IdentityKey.generate())
        assert "keyUsage=critical,keyCertSign" in caught.value.hint
        with pytest.raises(UserError, match="cannot be verified") as caught:
            await publish(replace(server.login, ca=None), PLAN, IdentityKey.generate())
        assert "--mqtt-ca" in caught.value.hint
    finally:
        server.kill()


@asynccontextmanager
async def foreigner(members: MqttFederation, version: int, digest: str) -> AsyncIterator[list[Any]]:
    """Be present as a peer that refuses all requests in another version; yield those requests."""
    key, asked = IdentityKey.generate(), []
    with zmq.asyncio.Context() as context, context.socket(zmq.ROUTER) as router:
        router.linger = 0
        address = f"tcp://127.0.0.1:{router.bind_to_random_port('tcp://127.0.0.1')}"
        record = {
            "peer": key.peer, "index": 3, "control": address, "data": address, "incarnation": 1,
            "first_round": 1, "model": "",
        }  # fmt: skip
        if version > PROTOCOL:
            record["of_the_future"] = True
        update = {"record": record, "state": "alive", "status": {}}
        presence = {"plan": digest, "update": update, "time": time.time(), "ttl": 60.0}
        if version >= PROTOCOL:
            presence["protocol"] = version
        claim = {"plan": digest, "index": 3, "held": True, "incarnation": 1, "number": 0}
        for kind, purpose, said in (
            ("peers", SignedPurpose.PRESENCE, presence),
            ("claims", SignedPurpose.CLAIM, claim),
        ):
            message = key.sign(purpose, msgpack.packb(said)).pack()
            members.watcher.hold(f"panmesh/town/{kind}/{key.peer}", message)

        async def refuse() -> None:
            reason = "plan-mismatch" if version == PROTOCOL else "version"
            while True:
                sender, header = await router.recv_multipart()
                asked.append(msgpack.unpackb(header))
                refusal = {"v": version, "kind": "refused", "reason": reason, "id": asked[-1]["id"]}
                await router.send_multipart([sender, msgpack.packb(refusal)])

        refusing = asyncio.create_task(refuse())
        try:
            yield asked
        finally:
            refusing.cancel()
            await asyncio.gather(refusing, return_exceptions=True)


@pytest.mark.parametrize(
    ("version", "digest", "older"),
    [
        (1, "0" * 32, "there"),  # it may have another digest of the same plan
        (2, PLAN.digest, "there"),
        (PROTOCOL + 1, PLAN.digest, "on this machine"),
    ],
    ids=["older", "older with this digest", "newer"],
)
@pytest.mark.usefixtures("quick")
async def test_a_peer_among_other_versions_says_what_to_upgrade(
    version: int, digest: str, older: str, tmp_path: Path
) -> None:
    with mosquitto(tmp_path / "broker") as server:
        async with (
            mqtt_federation(server, tmp_path) as members,
            foreigner(members, version, digest),
        ):
            members.join("a", plan=PLAN)
            with pytest.raises(UserError, match=f"protocol version {version}") as caught:
                await members.until(lambda: False)
    assert f"upgrade panmesh {older}" in caught.value.hint


@pytest.mark.ci
async def test_another_plan_is_not_taken_for_another_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(versions, "PATIENCE", 0.0)
    with mosquitto(tmp_path / "broker") as server:
        async with (
            mqtt_federation(server, tmp_path) as members,
            foreigner(members, PROTOCOL, "0" * 32) as asked,
        ):
            members.join("a", plan=PLAN)
            await members.until(lambda: bool(asked))
            for name in "bcd":
                members.join(name, plan=PLAN)
            assert sorted((await members.indices()).values()) == [0, 1, 2, 3]


@pytest.mark.ci
async def test_peers_that_have_partners_finish_beside_another_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(discovery, "ASK_AGAIN", 0.05)
    monkeypatch.setattr(versions, "PATIENCE", 0.0)
    with mosquitto(tmp_path / "broker") as server:
        async with mqtt_federation(server, tmp_path) as members, foreigner(members, 1, "0" * 32):
            for name in "abcd":
                members.join(name, plan=PLAN)
            assert sorted((await members.indices()).values()) == [0, 1, 2, 3]
    assert "speaks protocol version 1" in caplog.text
