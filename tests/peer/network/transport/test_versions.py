"""Whoever speaks another version of the protocol is named once, with the side to upgrade."""

import asyncio
from types import SimpleNamespace

import msgpack
import pytest
import zmq
import zmq.asyncio

from panmesh import Peer, PeerSettings, Plan
from peer.base.condition import Cause, Condition
from peer.errors import UserError, VersionError
from peer.network.transport import versions
from peer.network.transport.versions import MAX_NAMED, PATIENCE, VersionWatch
from peer.network.wire.coding import decode
from peer.network.wire.fields import PROTOCOL

PEER = "a" * 32
OLDER = VersionError("", PROTOCOL - 1, "ours")


async def has_given_up(watch, condition=None):
    task = asyncio.create_task(watch.run(condition or Condition()))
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
    watch.plan = "ours"
    watch.note(error, PEER, "there", 0, dialled=dialled)
    if understood:
        watch.understood("", "elsewhere")
    watch.note(error, PEER, "there", seconds, dialled=dialled)
    assert await has_given_up(watch) is exits


async def test_a_device_is_named_once_and_its_notice_ends_with_its_upgrade(caplog):
    watch, condition = VersionWatch(SimpleNamespace(name_of=lambda _: "x\x1b[2J\n")), Condition()
    watch.understood("", "elsewhere")
    for dialled in (True, False, True):
        watch.note(OLDER, PEER, "there", asyncio.get_running_loop().time(), dialled=dialled)
    line = (
        f"x?[2J? speaks protocol version {PROTOCOL - 1}, and this panmesh version {PROTOCOL}: "
        "upgrade panmesh there"
    )
    assert caplog.messages == [line]
    assert not await has_given_up(watch, condition)
    assert condition.notices[Cause.OTHER_PROTOCOL].text == line
    watch.understood(PEER, "there")
    assert not await has_given_up(watch, condition)
    assert not condition.notices


def test_no_number_of_senders_fills_the_log(caplog):
    watch = VersionWatch()
    for number in range(2 * MAX_NAMED):
        watch.note(OLDER, f"{number:032x}", "there", 0, dialled=False)
    assert len(caplog.messages) == MAX_NAMED


@pytest.mark.parametrize(
    ("header", "version", "sender"),
    [
        ({"v": 2, "sender": PEER}, 2, PEER),
        ({"v": 2, "sender": PEER + "\n"}, 2, ""),
        ({"v": 2, "sender": [1]}, 2, ""),
        ({"v": 2**63, "sender": PEER}, None, ""),
        ({"v": True}, None, ""),
    ],
)
def test_only_a_sane_version_and_id_are_taken_from_a_header(header, version, sender):
    with pytest.raises(VersionError) as caught:
        decode(msgpack.packb(header))
    assert (caught.value.version, caught.value.sender) == (version, sender)


@pytest.mark.parametrize("setting", ["bootstrap", "peer"])
@pytest.mark.parametrize(("version", "where"), [(2, "there"), (PROTOCOL + 1, "on this machine")])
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
