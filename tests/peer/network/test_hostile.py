"""Everything one can think of, thrown at the sockets of live peers in the middle of a run.

A federation of three honest peers and a hostile one stops in its second round. Strangers attack it.
Then it goes on; the hostile peer answers every round with another lie.

What is printed (`pytest -rP`) as rows of a table is what performance.md says: by how many MB the
peers and the bootstrap node grew, and for how many seconds a question to each was not answered.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

import msgpack
import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from peer.network.wire.coding import encode
from peer.network.wire.fields import PeerRecord, Reason, State, Status, Update
from peer.network.wire.messages import (
    Announce,
    Await,
    Enrol,
    Known,
    Leave,
    Members,
    Message,
    Model,
    Ping,
    PingRequest,
    Pong,
    Probe,
    Pull,
    Reached,
    Refused,
    Reply,
    Request,
    Sketches,
)
from peer.storage.runs.rows import holds_rows, read_metrics, read_topology
from peer.system.children import python_command
from tests.support.adversary import (
    GREETING,
    Battle,
    Dripping,
    Gate,
    Messages,
    Misdeed,
    Stranger,
    answer_time,
    answers_of,
    battle,
    connected,
    honest,
    memory_of,
    ready,
)
from tests.support.live_federation import wait_for

pytestmark = pytest.mark.cold("they measure the memory")


# What a hostile peer answers.

Lie = Callable[[Reply, list[bytes]], Messages]


def says(**fields: Any) -> Lie:
    """The honest reply, but for some fields, which may be of any value."""
    return lambda reply, chunks: [[msgpack.packb(reply.model_dump(mode="json") | fields), *chunks]]


def carries(change: Callable[[bytes], list[bytes]]) -> Lie:
    """The honest reply with other chunks."""
    return lambda reply, chunks: [[encode(reply), *change(b"".join(chunks))]]


def value(what: float) -> Lie:
    """The honest reply with one of its values replaced."""
    return carries(lambda payload: [np.float32(what).tobytes() + payload[4:]])


def instead(header: bytes) -> Lie:
    """No honest reply at all."""
    return lambda reply, chunks: [[header]]


def moved(payload: bytes) -> list[bytes]:
    return [(np.frombuffer(payload, np.float32) + np.float32(0.01)).tobytes()]


EMPTY_MAPS = b"\xdd\x00\x00\xff\xf0" + b"\x80" * 0xFFF0
USELESS: dict[str, Lie] = {
    "too short": carries(lambda payload: [payload[:-4]]),
    "too long": carries(lambda payload: [payload, bytes(4)]),
    "no payload": carries(lambda payload: []),
    "a split value": carries(lambda payload: [payload[:5], payload[5:]]),
    "many frames": carries(lambda payload: [payload, *[b""] * 20_000]),
    "NaN": value(np.nan),
    "infinity": value(np.inf),
    "a huge norm": value(3e38),
    "an older round": says(round=1),
    "a future round": says(round=10**9),
    "a negative round": says(round=-1),
    "round 2**63": says(round=2**63),
    "a text for a round": says(round="2"),
    "an unknown field": says(more=1),
    "an old protocol": says(v=0),
    "no kind": says(kind=None),
    "a request": instead(encode(Ping(updates=()))),
    "another kind": lambda reply, chunks: [
        [encode(Pong(updates=(), id=reply.id, sender=reply.sender))]
    ],
    "random bytes": instead(np.random.default_rng(0).bytes(60_000)),
    "nothing": instead(b""),
    "empty maps": instead(EMPTY_MAPS),
    "deep nesting": instead(b"\x91" * 60_000),
    "codes for a terminal": says(**{"\x1b[2J\n": 1}),
}
HARMLESS: dict[str, Lie] = {
    "twice": lambda reply, chunks: [[encode(reply), *chunks]] * 2,
    "to ids never asked": lambda reply, chunks: [
        *([encode(reply.model_copy(update={"id": 10**9 + i})), *chunks] for i in range(5)),
        [encode(reply), *chunks],
    ],
}
LIES: list[tuple[type[Request], str, Lie]] = [
    *((Pull, name, lie) for name, lie in (USELESS | HARMLESS).items()),
    (Pull, "another size", says(model_bytes=2**40)),
    (Pull, "no samples", says(samples=0)),
    (Pull, "a model that contradicts its sketch", carries(moved)),
    *((Probe, name, lie) for name, lie in (USELESS | HARMLESS).items()),
    (Probe, "another size", says(buckets=17)),
]
FIRST_LIE = 3


AHEAD = Status(published=FIRST_LIE + len(LIES) - 1, finished=FIRST_LIE + len(LIES) - 1)


async def lying(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
    """Tell another lie each round, to all who ask, and always that everybody is far ahead."""
    if isinstance(reply, Pong | Known):
        told = tuple(update.model_copy(update={"status": AHEAD}) for update in reply.updates)
        reply = reply.model_copy(update={"updates": told})
    if isinstance(reply, Reached):
        reply = reply.model_copy(update={"status": AHEAD})
    if isinstance(request, Probe | Pull) and 0 <= request.round - FIRST_LIE < len(LIES):
        kind, _, lie = LIES[request.round - FIRST_LIE]
        if isinstance(request, kind):
            return lie(reply, chunks)
    return await honest(request, reply, chunks)


SOON = 25.0
"""Seconds that an answer may take at most, on a machine that is busy with other things, too."""
PRESENT = (State.ALIVE, State.SUSPECT)


def sorted_by_index(records: Iterable[PeerRecord]) -> list[PeerRecord]:
    """Return records by index, without their incarnations: refutations raise those."""
    same = [record.model_copy(update={"incarnation": 0}) for record in records]
    return sorted(same, key=lambda record: record.index)


@dataclass
class Siege:
    """A federation that is held in the middle of its run."""

    fight: Battle
    gate: Gate
    records: list[PeerRecord]
    enemy: str
    truth: list[PeerRecord]

    @property
    def plan(self) -> str:
        """The plan's digest, without which nobody is heard."""
        return self.fight.plan.digest

    @property
    def sockets(self) -> tuple[str, str, str]:
        """The addresses that are attacked: both of an honest peer, and the bootstrap node's."""
        victim = self.records[0]
        return victim.control, victim.data, self.fight.run.address

    def stranger(self, number: int = 0, *, sender: str = "", reads: bool = True) -> Stranger:
        """Return a connection to the control socket of an honest peer."""
        address = self.records[number].control
        return Stranger(address, sender=sender, plan=self.plan, reads=reads)

    def record_of(self, peer: str) -> PeerRecord:
        """Return the record of a peer."""
        (found,) = [record for record in self.truth if record.peer == peer]
        return found

    def beliefs(self, number: int) -> list[PeerRecord]:
        """Return the records of all that an honest peer believes to be there."""
        with self.stranger(number) as stranger:
            known = stranger.ask(Members())
        assert isinstance(known, Known)
        return sorted_by_index(u.record for u in known.updates if u.state in PRESENT)

    @contextmanager
    def watched(self, what: str, *, bound: float) -> Iterator[None]:
        """Measure what comes of an attack, and print a row of a table about it; fail when a process
        grows by more MB than the `bound`, or somebody does not answer soon."""
        run = self.fight.run
        with (
            memory_of(run.peers[0]) as peers,
            memory_of(run.bootstrap) as bootstrap,
            answers_of(self.records[0].control, self.plan) as peer,
            answers_of(run.address, self.plan) as node,
        ):
            yield
            self.check_calm()
        print(
            f"| {what} | {peers.mb:.1f} MB | {bootstrap.mb:.1f} MB "
            f"| {peer.seconds:.2f} s | {node.seconds:.2f} s |"
        )
        assert max(peers.mb, bootstrap.mb) < bound
        assert max(peer.seconds, node.seconds) < SOON

    def check_calm(self) -> None:
        """Fail unless everybody answers, and soon."""
        for address in (*(record.control for record in self.records), self.fight.run.address):
            assert answer_time(address, self.plan) < SOON


@contextmanager
def besieged(directory: Path, rounds: int, then: Misdeed) -> Iterator[Siege]:
    """Hold a federation in its second round; `then` is what its hostile peer does afterwards."""
    gate = Gate(then)
    # What a person's shell may allow, and less than the connections below. It limits the nodes
    # alone, since earlier tests may have left more files than that open in this process.
    shell = ["sh", "-c", 'ulimit -Sn 256 && exec "$@"', "sh"]

    def limited(module):
        return [*shell, *python_command(module)]

    network = {
        "round_timeout": 3600.0,
        "ban_score": 1e9,  # every lie is heard, however many there are
        "suspicion": 60.0,  # and nobody dies, however slow the machine is
        "probe_timeout": 3.0,  # nor seems to have left because its answer is late
    }
    with ExitStack() as stack:
        with mock.patch("simulations.running.launcher.python_command", limited):
            fight = stack.enter_context(battle(directory, [gate], rounds=rounds, **network))
        assert gate.reached.wait(110)
        honest_ones, (enemy,) = fight.records()
        truth = sorted_by_index([*honest_ones, enemy])
        yield Siege(fight, gate, honest_ones, enemy.peer, truth)


@pytest.fixture(scope="module")
def siege(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Siege]:
    rounds = FIRST_LIE + len(LIES)
    with besieged(tmp_path_factory.mktemp("siege"), rounds, lying) as made:
        yield made


# Bytes.


def frames(*parts: bytes, times: int = 1) -> Callable[[str], None]:
    """Send a message of ZeroMQ's, again and again."""

    def attack(address: str) -> None:
        with Stranger(address) as stranger:
            for _ in range(times):
                stranger.send(*parts)
            time.sleep(0.2)

    return attack


def stream(
    data: bytes, *, handshake: bool = True, connections: int = 1, hold: float = 0.2
) -> Callable[[str], None]:
    """Write anything to TCP connections and hold them for a while."""

    def attack(address: str) -> None:
        made = [connected(address, handshake=handshake) for _ in range(connections)]
        for connection in made:
            with suppress(OSError):
                connection.sendall(data)
        time.sleep(hold)
        for connection in made:
            connection.close()

    return attack


def drip(address: str) -> None:
    """Take a tenth of a second for each byte of the handshake, on many connections."""
    with ExitStack() as all_of_them:
        for _ in range(50):
            all_of_them.enter_context(Dripping(address))
        time.sleep(1.0)


RANDOM = np.random.default_rng(1)
LONG_FRAME = b"\x03" + (60_000).to_bytes(8) + bytes(60_000)
GARBAGE: dict[str, tuple[Callable[[str], None], float]] = {
    # What is thrown at each socket, and by how many MB the memory of a process may grow.
    "random bytes": (frames(RANDOM.bytes(1000), times=1000), 10),
    "17 frames": (frames(*[b"x"] * 17, times=100), 5),
    "8 MB of empty maps": (frames(b"\x80" * 8_000_000), 5),
    "64 kB of empty maps": (frames(EMPTY_MAPS, times=20), 15),
    "a reply": (frames(encode(Pong(updates=())), times=20), 5),
    "deep nesting": (frames(b"\x91" * 60_000, times=20), 15),
    "a frame of 20 GB": (stream(b"\x02" + (20 * 10**9).to_bytes(8) + bytes(100_000)), 5),
    "a frame beyond the limit": (frames(bytes(200_000), times=5), 5),
    "no ZMTP at all": (stream(RANDOM.bytes(50_000), handshake=False, connections=50), 20),
    "a name of 60 kB": (stream(GREETING + ready(b"i" * 60_000) + b"\0\x01x", handshake=False), 5),
    "silence before the handshake": (stream(b"", handshake=False, connections=500), 20),
    "silence after it": (stream(b"", connections=500, hold=0.5), 50),
    "slow drip": (drip, 10),
    "a message without end": (stream(LONG_FRAME * 500, hold=0.5), 100),
    "a million empty frames": (stream(b"\x01\0" * 1_000_000 + b"\0\0", hold=1.0), 200),
}


@pytest.mark.ci
@pytest.mark.parametrize("name", GARBAGE)
def test_garbage(siege: Siege, name: str) -> None:
    attack, bound = GARBAGE[name]
    with siege.watched(name, bound=bound), ThreadPoolExecutor() as attackers:
        list(attackers.map(attack, siege.sockets))


# Valid messages at the wrong time, to the wrong one, or full of lies.


def forged(record: PeerRecord, state: State = State.ALIVE, **fields: Any) -> Update:
    """What is not so: a record with some fields changed, and far ahead of its owner."""
    changes = {"incarnation": record.incarnation + 1000} | fields
    return Update(record=record.model_copy(update=changes), state=state, status=Status(published=1))


def invented(index: int) -> PeerRecord:
    """Return the record of a peer that does not exist."""
    return PeerRecord(
        peer=f"{index + 1:032x}",
        index=index,
        control="tcp://127.0.0.1:9",
        data="tcp://127.0.0.1:9",
        incarnation=2**40,
        first_round=1,
        model="a" * 32,
    )


def refusal(answer: Message | None) -> Reason:
    assert isinstance(answer, Refused)
    return answer.reason


@pytest.mark.ci
def test_what_no_peer_answers(siege: Siege) -> None:
    victim, other, _ = siege.records
    own = forged(other)
    asked: list[tuple[Request, Reason]] = [
        (Enrol(), Reason.BAD_REQUEST),
        (Announce(update=own), Reason.BAD_REQUEST),
        (Leave(update=own), Reason.BAD_REQUEST),
        (Ping(updates=(own,)), Reason.BAD_REQUEST),
        (Pull(round=10**9, staleness=0, wait=0.1), Reason.NOT_YET),
        (Pull(round=2, staleness=0, wait=0.0, gradient=True), Reason.BAD_REQUEST),
        (Pull(round=0, staleness=0, wait=0.0), Reason.GONE),
        (Probe(round=10**9, staleness=1000, wait=0.1), Reason.NOT_YET),
        (PingRequest(target="tcp://127.0.0.1:9"), Reason.UNREACHABLE),
    ]
    with siege.stranger() as stranger:
        for request, reason in asked:
            assert refusal(stranger.ask(request)) is reason, request
    foreign: list[Request] = [Members(), Pull(round=1, staleness=0, wait=0.0), Leave(update=own)]
    with Stranger(victim.control, plan="f" * 32) as foreigner:
        for request in foreign:
            assert refusal(foreigner.ask(request)) is Reason.PLAN_MISMATCH
    with Stranger(victim.control) as old:
        # The answer is of a version that the sender cannot read, and so its log names both.
        old.send(msgpack.packb({"v": 0, "id": 1, "kind": "members"}))
        answer = old.receive(5.0)
    assert isinstance(answer, Refused)
    assert (answer.reason, answer.detail) == (Reason.VERSION, "protocol 3 is spoken here")
    siege.check_calm()


@pytest.mark.ci
def test_rumours_about_honest_peers_change_nothing(siege: Siege) -> None:
    victim, other, third = siege.records
    elsewhere = {"control": "tcp://127.0.0.1:9", "data": "tcp://127.0.0.1:9"}
    enemy = siege.enemy
    rumours = [
        forged(record, state, **fields)
        for record in (victim, other, third)
        for state in State
        for fields in (
            {},
            elsewhere,
            {"first_round": 10**9},
            {"incarnation": 2**53 - 1},
            {"incarnation": record.incarnation},
        )
    ]
    lies = [
        forged(other).model_copy(update={"status": Status(published=10**9, finished=10**9)}),
        forged(other).model_copy(update={"status": Status(finished=20, done=True)}),
        forged(other, model="b" * 32),
        forged(other, peer="c" * 32),
        *(forged(invented(index), model=victim.model) for index in range(120)),
    ]
    mine = siege.record_of(enemy).model_copy(update={"incarnation": 1})
    with siege.stranger(sender=enemy) as liar:
        own = Update(record=mine, state=State.ALIVE, status=Status())
        for told in (rumours, lies, rumours, lies):
            assert isinstance(liar.ask(Ping(updates=(own, *told[:127]))), Pong)
    # In the name of another, too.
    with siege.stranger(sender=other.peer) as double:
        for fields in ({}, elsewhere, {"incarnation": 2**53 - 1}):
            double.ask(Ping(updates=(forged(other, **fields),)))
            left = double.ask(Leave(update=forged(other, State.LEFT, **fields)))
            assert refusal(left) is Reason.BAD_REQUEST
    # An index that is held, and one that is none.
    for index in (other.index, 77):
        with siege.stranger(sender="d" * 32) as rival:
            claim = forged(other, peer="d" * 32, index=index)
            assert refusal(rival.ask(Ping(updates=(claim,)))) is Reason.INDEX_CLASH
    siege.check_calm()
    deadline = time.monotonic() + 30
    while (found := siege.beliefs(0)) != siege.truth:
        assert time.monotonic() < deadline, found
        time.sleep(0.2)


@pytest.mark.ci
def test_replayed_and_reordered_messages_change_nothing(siege: Siege) -> None:
    """What an honest peer said in the past, by whoever recorded it, any number of times."""
    _, other, third = siege.records
    calm = siege.beliefs(0)

    def past(record: PeerRecord, age: int, state: State = State.ALIVE) -> Update:
        then = record.model_copy(update={"incarnation": record.incarnation - age})
        return Update(record=then, state=state, status=Status(published=0, finished=0))

    recorded: list[tuple[PeerRecord, Request]] = [
        (record, request)
        for record, neighbour in ((other, third), (third, other))
        for age in (0, 1, 2, 1000)
        for request in (
            Ping(updates=(past(record, age), past(neighbour, age, State.SUSPECT))),
            Ping(updates=(past(record, age), past(neighbour, age + 1, State.DEAD))),
            Leave(update=past(record, age, State.LEFT)),
            Await(round=1, wait=0.0),
            Probe(round=1, staleness=0, wait=0.0),
            Members(),
        )
    ]
    order = np.random.default_rng(2).integers(len(recorded), size=400)
    address = siege.records[0].control
    with siege.watched("400 replayed messages", bound=10), ExitStack() as stack:
        repeaters = {
            record.peer: stack.enter_context(Stranger(address, sender=record.peer, plan=siege.plan))
            for record in (other, third)
        }
        for number in order:
            record, request = recorded[number]
            repeaters[record.peer].tell(request)
    # A suspect whom a replay made answers for itself.
    deadline = time.monotonic() + 30
    while (found := siege.beliefs(0)) != calm:
        assert time.monotonic() < deadline, found
        time.sleep(0.2)


@pytest.mark.ci
def test_floods_leave_room_for_others(siege: Siege) -> None:
    with siege.watched("floods of requests", bound=80), ExitStack() as stack:
        for number in range(20):
            waiting = stack.enter_context(siege.stranger())
            deaf = stack.enter_context(
                Stranger(siege.records[0].data, plan=siege.plan, reads=False)
            )
            for _ in range(20):
                waiting.tell(Await(round=10**9, wait=60.0))
                deaf.tell(Pull(round=1, staleness=0, wait=60.0))
            if number < 5:
                curious = stack.enter_context(siege.stranger())
                for _ in range(200):
                    curious.tell(Members())
        time.sleep(0.5)
        with Stranger(siege.records[0].data, plan=siege.plan) as other:
            # `tests/stories/test_time_outs.py` bounds how long this takes.
            wait_for(
                lambda: isinstance(other.ask(Pull(round=1, staleness=0, wait=0.0)), Model), 120
            )


# Whatever hypothesis makes of valid messages.

FIELDS = (
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.floats()
    | st.text(max_size=40)
    | st.binary(max_size=40)
    | st.lists(st.integers(0, 9), max_size=5)
)


@st.composite
def mutations(draw: st.DrawFn, valid: Sequence[Request]) -> list[bytes]:
    """A valid message of which something is changed: a field, some bytes, the end, the frames."""
    fields = draw(st.sampled_from(valid)).model_dump(mode="json")
    if draw(st.booleans()):
        place = fields
        while draw(st.booleans()) and (
            deeper := [v for v in place.values() if v and isinstance(v, dict)]
        ):
            place = draw(st.sampled_from(deeper))
        place[draw(st.sampled_from(sorted(place)) | st.text(max_size=5))] = draw(FIELDS)
    header = bytearray(msgpack.packb(fields))
    for _ in range(draw(st.integers(0, 3))):
        header[draw(st.integers(0, len(header) - 1))] = draw(st.integers(0, 255))
    end = draw(st.none() | st.integers(0, len(header)))
    return [bytes(header[:end]), *draw(st.lists(st.binary(max_size=20), max_size=2))]


def try_sequences(siege: Siege, examples: int) -> None:
    """Throw sequences of broken messages at an honest peer; it answers between any two."""
    victim, other, _ = siege.records
    valid = [
        request.model_copy(update={"sender": sender, "plan": siege.plan})
        for sender in (siege.enemy, other.peer, "e" * 32, "")
        for record in (siege.record_of(siege.enemy), other, invented(3))
        for update in (forged(record, incarnation=record.incarnation),)
        for request in (
            Enrol(),
            Announce(update=update),
            Members(),
            Ping(updates=(update, forged(other, State.SUSPECT))),
            PingRequest(target=other.control),
            Leave(update=update),
            Probe(round=1, staleness=0, wait=0.1),
            Pull(round=1, staleness=None, wait=0.1),
            Await(round=1, wait=0.1),
        )
    ]

    # On a busy machine everything is slow.
    unhurried = [HealthCheck.too_slow]

    @settings(max_examples=examples, deadline=None, database=None, suppress_health_check=unhurried)
    @given(st.lists(st.tuples(st.booleans(), mutations(valid)), min_size=1, max_size=6))
    def survives(sequence: list[tuple[bool, list[bytes]]]) -> None:
        for to_data, message in sequence:
            (data if to_data else control).send(*message)
        # Ten thousand questions in a row are more than one sender may ask.
        while isinstance(answer := asker.ask(Members()), Refused):
            assert answer.reason is Reason.BUSY
            time.sleep(0.1)
        assert isinstance(answer, Known)

    with (
        siege.watched(f"{examples} sequences of messages", bound=20),
        Stranger(victim.control) as control,
        Stranger(victim.data) as data,
        siege.stranger() as asker,
    ):
        survives()


@pytest.mark.ci
def test_any_sequence_of_messages_is_survived(siege: Siege) -> None:
    try_sequences(siege, 100)


@pytest.mark.release
@pytest.mark.timeout(1200)
def test_after_ten_thousand_sequences_training_goes_on_under_garbage(tmp_path: Path) -> None:
    """Fourteen rounds are run while garbage arrives, and then the rest."""
    ended = threading.Event()

    def attack(address: str) -> None:
        while not ended.is_set():
            for name in ("random bytes", "17 frames", "64 kB of empty maps", "deep nesting"):
                throw, _ = GARBAGE[name]
                throw(address)

    with besieged(tmp_path, 20, honest) as siege:
        try_sequences(siege, 10_000)
        assert siege.fight.finished() == [1] * 3
        with siege.watched("garbage during rounds", bound=100), ThreadPoolExecutor() as attackers:
            attacks = [attackers.submit(attack, address) for address in siege.sockets]
            siege.gate.until = 15
            try:
                siege.fight.run.wait_for(lambda: siege.fight.finished() == [15] * 3, 300)
            finally:
                ended.set()
            for done in attacks:
                done.result()
        siege.gate.until = math.inf
        siege.fight.run.wait(90)
    siege.fight.check_models()
    assert max(counted.get("undecodable", 0) for counted in siege.fight.faults()) > 10_000


# What comes of it.


@pytest.fixture(scope="module")
def aftermath(siege: Siege) -> Battle:
    """Let the federation that withstood the siege go on, among lies, to its end."""
    siege.gate.until = math.inf
    siege.fight.run.wait(90)
    return siege.fight


@pytest.mark.ci
def test_no_reply_stops_a_peer_or_enters_a_model(aftermath: Battle) -> None:
    for enemy, rows in aftermath.rows_against(0):
        for number, (kind, name, _) in enumerate(LIES, start=FIRST_LIE - 1):
            metric, choice = rows[number]
            useful = name in HARMLESS
            assert (enemy in choice.neighbours) == useful, (kind, name)
            assert metric.missing == (not useful), (kind, name)
            assert len(choice.neighbours) == 2 + useful, (kind, name)
        assert len(rows[-1][1].neighbours) == 3
    aftermath.check_models()


@pytest.mark.ci
def test_all_of_it_was_counted_and_logged_once_a_sender(aftermath: Battle) -> None:
    besieged = max(aftermath.faults(), key=len)
    assert besieged["undecodable"] > 2000
    assert besieged["frames"] >= 200
    assert min(besieged["refused"], besieged["version"], besieged["not-a-request"]) > 0
    for counted in aftermath.faults():
        assert counted["content"] >= len(LIES) - 2 * len(HARMLESS)
        assert counted["bad-reply"] > len(LIES) / 3
        assert counted["late"] > 0
        assert "handler" not in counted
    complaints = aftermath.warnings()
    assert all(message.isprintable() for _, message in complaints)
    # Others than of senders: that the bootstrap node, under attack, did not answer in time.
    senders = [
        (r, m.split(": ")[0].split(" (further")[0])
        for r, m in complaints
        if "further ones are counted" in m
    ]
    assert len(set(senders)) == len(senders)


# Those who live but never deliver.

REQUEST_TIMEOUT = 0.7
ROUND_TIMEOUT = 3.0


def stalls(answer: Misdeed) -> Misdeed:
    """Be honest in the first round, and then whenever nobody asks for a model or a sketch."""

    async def misdeed(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
        if isinstance(request, Probe | Pull) and request.round > 1:
            return await answer(request, reply, chunks)
        return await honest(request, reply, chunks)

    return misdeed


async def silent(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
    return []


async def busy(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
    return [[encode(Refused(reason=Reason.BUSY, id=reply.id, sender=reply.sender))]]


async def late(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
    """Answer just before the request would time out, and say nothing."""
    await asyncio.sleep(0.9 * REQUEST_TIMEOUT)
    return [[encode(Refused(reason=Reason.NOT_YET, id=reply.id, sender=reply.sender))]]


async def trickle(said: asyncio.StreamReader, told: asyncio.StreamWriter) -> None:
    """Pass on 1 kB at once, enough for the handshake, and then as much a second."""
    while data := await said.read(1000):
        told.write(data)
        await told.drain()
        if len(data) == 1000:
            await asyncio.sleep(1.0)


async def cut(said: asyncio.StreamReader, told: asyncio.StreamWriter) -> None:
    """Break off in the middle of the first model."""
    told.write(await said.readexactly(20_000))
    await told.drain()


async def forging(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
    """Send models that contradict their sketches."""
    if isinstance(reply, Model):
        return carries(moved)(reply, chunks)
    return await honest(request, reply, chunks)


@pytest.mark.release
@pytest.mark.parametrize("staleness", [1, "async"])
def test_a_forger_is_noticed_outside_lockstep(tmp_path: Path, staleness: int | str) -> None:
    """As long as it does not say that it has trained on since it was probed."""

    async def forging_the_round(request: Request, reply: Reply, chunks: list[bytes]) -> Messages:
        if isinstance(reply, Sketches | Model):
            reply = reply.model_copy(update={"round": 1 if staleness == "async" else request.round})
        return await forging(request, reply, chunks)

    def noticed(state: Path, forger: int) -> bool:
        return any(row.notes.get("left_out") == [forger] for row in read_metrics(state))

    network = {"staleness": staleness, "request_timeout": 60.0, "suspicion": 60.0}
    # Whoever does not wait for others may be far before these have anything to give: no number of
    # rounds is enough on every machine.
    with battle(tmp_path, [forging_the_round], rounds=100_000, **network) as fight:
        enemy = tmp_path / "hostile-0"
        fight.run.wait_for(
            lambda: len(fight.states()) == 3 and all(map(holds_rows, [enemy, *fight.states()])), 100
        )
        forger = read_metrics(enemy)[0].index
        fight.run.wait_for(lambda: all(noticed(own, forger) for own in fight.states()), 100)
        choices = [row for own in fight.states() for row in read_topology(own)]
    assert not any(forger in row.neighbours for row in choices)


NEVER_DELIVER = [
    (stalls(silent), None),
    (stalls(busy), None),
    (stalls(late), None),
    (honest, trickle),
    (honest, cut),
    (forging, None),
]
"""The misdeed and the wire of each hostile peer."""


@pytest.mark.release
def test_those_that_live_but_never_deliver_stop_nobody(tmp_path: Path) -> None:
    """`tests/stories/test_time_outs.py` counts the seconds and the time-outs that they cost."""
    misdeeds, wires = zip(*NEVER_DELIVER, strict=True)
    network = {"request_timeout": REQUEST_TIMEOUT, "round_timeout": ROUND_TIMEOUT}
    with battle(tmp_path, misdeeds, wires=wires, rounds=4, **network) as fight:
        fight.run.wait(300)
    for number in range(len(NEVER_DELIVER)):
        for enemy, rows in fight.rows_against(number):
            assert not any(enemy in choice.neighbours for _, choice in rows[1:])
    fight.check_models()
