"""`peer doctor` fails on the data that would end the peer, and says what it could not check."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pytest

from bootstrap.server import BootstrapNode
from panmesh import Peer, PeerSettings
from peer.base.logs import warn_once
from peer.base.tasks import background
from peer.cli.doctor import check_data
from peer.data.dataset.schema import Schema
from peer.errors import DeniedError, UserError
from peer.joining.preview import Preview
from peer.network.reach import calls
from peer.network.reach.sealed import ask_sealed
from peer.network.security.member_list import ticket_key
from peer.runtime.health.diagnosis import check_network
from peer.tables.sources.mending import mending_option
from tests.support.invited import federation, table_plan, write_site
from tests.support.mosquitto import PASSWORD, mosquitto, needs_mosquitto
from tests.support.waiting import until

FAULTS = {
    "blood pressure": lambda table: table.rename(columns={"blood pressure": "blod presure"}),
    "state": lambda table: table.drop(columns="state"),
    "unheard": lambda table: table.assign(state=["unheard", "unknown to all"] * 40),
    "age": lambda table: table.assign(age=["young", "old"] * 40),
}
"""Changes of a sound table that end a peer, by a word of the error."""


def changed(folder, change):
    change(pd.read_csv(write_site(folder / "new.csv", 5))).to_csv(folder / "new.csv", index=False)
    return str(folder / "new.csv")


async def examined(**settings):
    """Return the first finding of the data, and the preview."""
    given = PeerSettings(**settings)
    _, preview = await check_network(given)
    return check_data(given, preview)[0], preview


async def finds_every_fault(folder, **settings):
    found, preview = await examined(data=write_site(folder / "sound.csv", 5), **settings)
    assert found.level == "ok", found
    for word, change in FAULTS.items():
        given = PeerSettings(data=changed(folder, change), **settings)
        found = check_data(given, preview)[0]
        assert (found.level, word in found.text) == ("failed", True), found


@pytest.mark.parametrize("keys", [{"until": "open"}, {"n": 3, "min_peers": 2, "rounds": 1000}])
@pytest.mark.ci
async def test_an_unused_ticket_is_checked_against_the_encoding(tmp_path, monkeypatch, keys):
    async with federation(tmp_path, table_plan(pace=0.3, **keys)) as made:
        ticket = made.directory.invite("late", 600)
        late = {"bootstrap": [ticket.text()], "state": tmp_path / "late"}
        found, _ = await examined(data=write_site(tmp_path / "late.csv", 5), **late)
        assert (found.level, "not checked yet" in found.text) == ("warning", True)
        found, _ = await examined(data=changed(tmp_path, FAULTS["state"]), **late)
        assert (found.level, "no column 'state'" in found.text) == ("failed", True)

        for seed, name in enumerate(("north", "south")):
            made.peer(name, data=write_site(tmp_path / f"{name}.csv", seed))
        await made.until(lambda: made.round_of("north") and made.round_of("south"))
        arrived, read = [], calls.read

        async def noted(*arguments):
            arrived.append(await read(*arguments))
            return arrived[-1]

        monkeypatch.setattr(calls, "read", noted)
        await finds_every_fault(tmp_path, **late)
        assert b"smoker" not in b"".join(arrived)
        assert not (tmp_path / "late").exists()
        assert made.directory.invitations.read().named("late").card is None
        await finds_every_fault(tmp_path, state=tmp_path / "north")


@pytest.mark.ci
async def test_a_device_that_its_table_has_ended_starts_again_with_a_mending_option(tmp_path):
    async with federation(tmp_path, table_plan(until="open", pace=0.3)) as made:
        for seed, name in enumerate(("north", "south")):
            made.peer(name, data=write_site(tmp_path / f"{name}.csv", seed))
        await made.until(lambda: made.round_of("north"))
        data = changed(tmp_path, lambda table: table.rename(columns={"age": "years"}))
        way = {"bootstrap": [made.directory.invite("late", 600).text()], "ticket": False}
        with pytest.raises(UserError, match="no column 'age'"):
            await made.peer("late", data=data, **way)
        mended = data + mending_option("rename", ("years", "age"))
        found, _ = await examined(state=tmp_path / "late", data=mended)
        assert found.level == "ok", found
        made.peer("late", data=mended, **way)
        await made.until(lambda: made.round_of("late"))


async def test_a_node_of_another_protocol_fails_the_check_of_the_version(tmp_path, monkeypatch):
    async def version(ticket):
        settings = PeerSettings(bootstrap=[ticket.text()], state=tmp_path / "late")
        findings, _ = await check_network(settings)
        return findings[1]

    async with federation(tmp_path) as made:
        ticket = made.directory.invite("late", 600)
        assert (await version(ticket)).level == "ok"
        monkeypatch.setattr("bootstrap.tickets.admissions.PROTOCOL", 2)
        found = await version(ticket)
        assert (found.level, found.hint) == ("failed", "upgrade the older one")


async def test_only_a_valid_ticket_is_shown_anything(tmp_path):
    async with federation(tmp_path) as made:
        used = made.directory.invite("used", 600)
        made.peer(
            "used", ticket=False, bootstrap=[used.text()], data=write_site(tmp_path / "a.csv", 0)
        )
        await made.until(lambda: made.directory.invitations.read().named("used").card)
        revoked = made.directory.invite("revoked", 600)
        made.directory.invitations.revoke("revoked")
        expired = made.directory.invite("expired", 0)
        for ticket in (used, revoked, expired, replace(used, secret=bytes(16))):
            with pytest.raises(DeniedError):
                await ask_sealed(
                    ticket_key(ticket.secret), ticket.node, ticket.addresses, calls.Verb.CHECK
                )


async def test_without_a_ticket_the_node_or_a_peer_shows_the_encoding(tmp_path):
    plan, addresses, rows = table_plan(n=3, min_peers=2, rounds=1000, pace=0.3), [], []
    (tmp_path / "plan.toml").write_text(plan.to_toml())
    async with BootstrapNode(plan, listen="127.0.0.1:0") as node, background() as start:
        start(node.serve(), "node")
        for seed in range(2):
            data = write_site(tmp_path / f"{seed}.csv", seed)
            own = PeerSettings(bootstrap=[node.address], state=tmp_path / str(seed), data=data)
            peer = Peer(
                own, on_listening=addresses.append, on_round=lambda _, row: rows.append(row)
            )
            start(peer.run(), "peer")
        await until(lambda: len({row.index for row in rows}) == 2, 60)
        state = tmp_path / "new"
        await finds_every_fault(tmp_path, state=state, bootstrap=[node.address])
        await finds_every_fault(
            tmp_path, state=state, plan=tmp_path / "plan.toml", peer=addresses[:1]
        )
        assert len(node.registered) == 2


@needs_mosquitto
@pytest.mark.ci
async def test_at_a_broker_a_present_peer_shows_the_encoding(tmp_path):
    plan, rows = table_plan(name="town", n=3, min_peers=2, rounds=1000, pace=0.3), []
    (tmp_path / "plan.toml").write_text(plan.to_toml())
    with mosquitto(tmp_path / "broker") as broker:
        way = {"plan": tmp_path / "plan.toml", "mqtt": f"{broker.url}/town"}
        way |= {"mqtt_ca": broker.ca, "mqtt_password": PASSWORD}
        async with background() as start:
            for seed in range(2):
                data = write_site(tmp_path / f"{seed}.csv", seed)
                own = PeerSettings(state=tmp_path / str(seed), data=data, **way)
                start(Peer(own, on_round=lambda _, row: rows.append(row)).run(), "peer")
            await until(lambda: rows, 60)
            await finds_every_fault(tmp_path, state=tmp_path / "new", **way)


def test_data_without_a_plan_are_not_called_ok(tmp_path):
    settings = PeerSettings(state=tmp_path / "new", data=write_site(tmp_path / "a.csv", 0))
    (found,) = check_data(settings, Preview())
    assert (found.level, "not checked yet" in found.text) == ("warning", True)


def test_arrays_are_compared_with_the_members_schema(tmp_path):
    np.savez(
        tmp_path / "a.npz", x=np.random.default_rng(0).normal(size=(40, 3)), y=np.arange(40) % 2
    )
    preview = Preview(
        plan=table_plan(table={}).to_toml(), description=Schema((5,), 2).canonical.decode()
    )
    found = check_data(PeerSettings(state=tmp_path / "new", data=str(tmp_path / "a.npz")), preview)
    assert (found[0].level, "shape (5,)" in found[0].text) == ("failed", True), found


@pytest.mark.ci
async def test_notes_are_warnings_and_a_peer_keeps_them(tmp_path):
    data = changed(tmp_path, lambda table: table.assign(state=[None, *table.state[1:]]))
    settings = PeerSettings(state=tmp_path / "new", data=data)
    found = check_data(settings, Preview(plan=table_plan().to_toml()))
    assert any(own.level == "warning" and "no label" in own.text for own in found[1:])
    warn_once.cache_clear()
    async with federation(tmp_path) as made:
        made.peer("north", data=data)
        made.peer("south", data=write_site(tmp_path / "south.csv", 1))
        await made.until(lambda: made.round_of("north"))
    assert "no label" in (tmp_path / "north" / "notes.txt").read_text()
