"""One member's side of a fit, without I/O: it answers a program's `Sum` requests with the others.

Members post bytes under topics, and read each other's. A fit begins with a meeting, in which the
lowest member lists everybody's offer. In each step a collector then adds up the masked answers of
its group, and all read the total from it. Whatever goes wrong, the members meet again with fresh
keys, and go on from the last total.

A topic that names the poster's key can only come while that key is in use. So whoever waits for a
member that has gone to the next meeting is told at once, and follows.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from hashlib import sha256
from statistics import median_high
from typing import Any, NamedTuple, Protocol, TypeVar

import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from peer.errors import ProtocolError
from peer.masking.masks import Masks, opened, size_of, words_of
from peer.masking.requests import LARGEST_GROUP, Meeting, Program, Regrouped, Sum
from peer.masking.roster import (
    LIST_BYTES,
    OFFER_BYTES,
    Offer,
    Roster,
    collectors_of,
    groups_of,
    is_enough,
    list_of,
)
from peer.plan.tables.common import LEAST_MEMBERS

Item = TypeVar("Item")
OFFER, LIST = "offer", "list"
MEETINGS = 6
"""[choice] Meetings without a new total after which a member gives up."""


class Post(NamedTuple):
    """Let the others read these contents by topic; None withdraws one. `key` is the one in use."""

    key: str
    contents: Mapping[str, bytes | None]


class Read(NamedTuple):
    """Read a topic of at most `size` bytes at each of some members, and wait for `turns` times the
    plan's patience. Answer: the contents by member, with None for one that lives but was too slow.
    A member that is dead, or will never post it, is left out."""

    topics: Mapping[int, str]
    size: int
    turns: int = 1


Steps = Generator[Post | Read, Any, Item]


class _Met(NamedTuple):
    """The list of a meeting, this member's masks in its group, and `Meeting.listed`."""

    roster: Roster
    masks: Masks
    listed: frozenset[int] | None


class Company(Protocol):
    """What a member knows of its federation."""

    def present(self) -> Sequence[int]:
        """Return the other members that seem alive."""
        ...

    def signed(self, offer: Offer) -> Offer:
        """Return this member's offer with its proof."""
        ...

    def are_genuine(self, offers: Sequence[Offer]) -> bool:
        """Tell whether each offer is signed by another member, the one that it names."""
        ...

    def blame(self, member: int, mistake: str) -> None:
        """Count what no honest member sends."""
        ...


class Session:
    """A fit as `member` takes part in it. `serial` is above that of every fit that it knows of.

    `is_trusted` tells whether the owner's floor lists the maker of an offer. With it, the member
    gives only to groups with three such members. Only members that have the same `resumes`, the
    digest of what an earlier session has left, meet. `laggards()` returns those that were far
    slower than the rest in the last `Read`, who then do not collect; all members give it, or none.
    """

    def __init__(
        self,
        member: int,
        company: Company,
        serial: int,
        *,
        is_trusted: Callable[[Offer], bool] | None = None,
        resumes: bytes = b"",
        laggards: Callable[[], Collection[int]] | None = None,
    ) -> None:
        self._member = member
        self._company = company
        self._is_trusted = is_trusted
        self.serial = serial
        self.meeting = Meeting()
        self.steps = 0  # totals so far
        self._total = b""  # the last of them
        self._history = sha256(b"panmesh" + resumes).digest()
        self._before = bytes(32)
        self._missed: set[int] = set()
        self._key = ""
        self._laggards = laggards
        self._spared: set[int] = set()  # slow members, which do not collect

    def run(self, begin: Callable[[tuple[int, ...], int], Program[Item]]) -> Steps[Item | None]:
        """Return the result of the program that `begin(members, serial)` makes. Return None if too
        few take part, if the others go on without this member, or if no total opens."""
        program: Program[Item] | None = None
        asked_of: set[frozenset[int]] = set()  # the groups that `question` was made for
        question = Sum()
        fruitless = 0  # meetings since the last total
        while fruitless < MEETINGS and (met := (yield from self._meet())) is not None:
            roster, masks, listed = met
            fruitless += 1
            self._spared = set()
            members = tuple(roster.offers)
            ahead = max(roster.offers.values(), key=lambda offer: offer.steps)
            groups = groups_of(members, roster.digest)
            grouping = set(map(frozenset, groups))
            if asked_of == grouping and (self.meeting.listed or set()) - (listed or set()):
                # A stranger has taken a member's place, and noise and groups are settled already.
                return None
            self.meeting.listed = listed
            self.meeting.trusted = None if listed is None else len(listed)
            if program is None:
                self.serial = median_high(offer.serial for offer in roster.offers.values())
                program = begin(members, self.serial)
                asked_of = grouping
                question = next(program)
            while True:
                answer: Sum | Regrouped | None
                if self.steps >= ahead.steps and asked_of != grouping:
                    # Other groups of the same members would open further sums of the same values.
                    answer = Regrouped(members)
                    asked_of = grouping
                else:
                    if self.steps < ahead.steps:
                        total = yield from self._catch_up(ahead, question)
                    else:
                        total = yield from self._step(roster, groups, masks, question)
                    if total is None or (answer := opened(total, question)) is None:
                        break
                    self._before, self._history = self._history, self._after(total)
                    self.steps, self._total, fruitless = self.steps + 1, total, 0
                try:
                    question = program.send(answer)
                except StopIteration as end:
                    result: Item = end.value
                    return result
        return None

    def _after(self, total: bytes) -> bytes:
        return sha256(self._history + total).digest()

    def _meet(self) -> Steps[_Met | None]:
        """Offer a fresh key, and return the list that has it, with this member's masks."""
        secret = X25519PrivateKey.generate()  # it is never stored, so no restart can use it again
        self._key = key = secret.public_key().public_bytes_raw().hex()
        offer = Offer(
            member=self._member, key=key, serial=self.serial, steps=self.steps,
            history=self._history.hex(), before=self._before.hex(),
            missed=tuple(sorted(self._missed))[:LARGEST_GROUP],
        )  # fmt: skip
        offer = self._company.signed(offer)
        yield Post(key, {f"last {key}": self._total, OFFER: offer.content})
        seen: set[bytes] = set()
        # All try the same leaders, also one that was slow before, so that they stay in step.
        for leader in sorted({self._member, *self._company.present()}):
            content: bytes | None
            if leader == self._member:
                content = yield from self._lead(offer)
            else:
                found = yield Read({leader: f"{LIST} {key}"}, LIST_BYTES, 3)
                self._missed |= {slow for slow, posted in found.items() if posted is None}
                content = found.get(leader)
            if content is None or content in seen:
                continue
            seen.add(content)
            try:
                roster = Roster.read(content)
                if not self._is_sound(roster):
                    continue
                met = self._joined(roster, secret) if offer in roster.offers.values() else None
            except ProtocolError as error:
                self._company.blame(leader, str(error))
                continue
            if leader != self._member:
                # Whoever had not yet heard of that leader may be waiting for this member's list.
                yield Post(key, {f"{LIST} {own.key}": content for own in roster.offers.values()})
            yield Post(key, {OFFER: None})
            return met
        return None

    def _lead(self, own: Offer) -> Steps[bytes]:
        """Gather the offers, and post their list for each member that has made one."""
        offers = [own]
        others = [member for member in self._company.present() if member not in self._missed]
        # Members notice a failure up to one turn apart.
        for member, content in (yield Read(dict.fromkeys(others, OFFER), OFFER_BYTES, 2)).items():
            if content is None:
                continue
            try:
                offer = Offer.read(content)
                is_new = all(offer.key != other.key for other in offers)
                if offer.member != member or not is_new or not self._company.are_genuine([offer]):
                    raise ProtocolError("an offer for the sums in another's name")
                Masks(X25519PrivateKey.generate(), {member: bytes.fromhex(offer.key)}, b"")
                offers.append(offer)
            except ProtocolError as error:
                self._company.blame(member, str(error))
        content = list_of(offers)
        yield Post(own.key, {f"{LIST} {offer.key}": content for offer in offers})
        return content

    def _is_sound(self, roster: Roster) -> bool:
        """Tell whether a list is long enough, by the members that this one knows itself: a leader
        may have invented the others. Raises ProtocolError for a forged one."""
        if not self._company.are_genuine([*roster.offers.values()]):
            raise ProtocolError("a list for the sums with a forged offer")
        known = {self._member, *self._company.present()}
        return is_enough(len(known.intersection(roster.offers)), len(known))

    def _joined(self, roster: Roster, secret: X25519PrivateKey) -> _Met | None:
        """Return the list and this member's masks, unless its group is mostly unknown to it, or
        has too few that it trusts. Raises ProtocolError for a key that makes no secret."""
        groups = groups_of([*roster.offers], roster.digest)
        group = next(own for own in groups if self._member in own)
        known = {self._member, *self._company.present()}.intersection(group)
        if not is_enough(len(known), len(group)):
            return None
        listed = None
        if self._is_trusted is not None:
            listed = frozenset(one for one in known if self._is_trusted(roster.offers[one]))
            if len(listed) < LEAST_MEMBERS:
                return None
        keys = {member: bytes.fromhex(roster.offers[member].key) for member in group}
        return _Met(roster, Masks(secret, keys, roster.digest), listed)

    def _catch_up(self, ahead: Offer, question: Sum) -> Steps[bytes | None]:
        """Return the total that a collector gave only to some before it failed."""
        read = Read({ahead.member: f"last {ahead.key}"}, size_of(question))
        total: bytes | None = (yield read).get(ahead.member)
        if total and self._after(total).hex() == ahead.history and opened(total, question):
            return total
        self._missed.add(ahead.member)
        return None

    def _step(
        self, roster: Roster, groups: list[list[int]], masks: Masks, question: Sum
    ) -> Steps[bytes | None]:
        """Return the sum of all members' masked answers; None if one is missing."""
        collectors = collectors_of(groups, self.steps, self._spared)
        below = [member for member, own in collectors.items() if own == self._member]
        above = collectors.get(self._member)
        content = masks.masked(words_of(question), self.steps, self._history)
        # Each level waits longer than the one below, so only the member at fault counts as slow.
        turns = 2 if above is None and len(groups) > 1 else 1
        parts = yield from self._read(roster, below, "part", len(content), turns)
        if parts is None:
            return None
        words = np.frombuffer(content, "<u4").copy()
        for part in parts:
            words += np.frombuffer(part, "<u4")
        total = words.tobytes()
        # A total comes with one byte for each member, which says whether it is spared from now on.
        # Only the collector of a single group sees all.
        marked: list[int] = []
        slow = self._spared
        if self._laggards is not None and len(groups) == 1:
            marked = groups[0]
            slow = slow.union(self._laggards())
        marks = bytes(member in slow for member in marked)
        marks = marks and marks.ljust(LARGEST_GROUP, b"\0")  # of one size in every list
        if above is not None:
            yield Post(self._key, {f"part {self._key} {self.steps:x}": total})
            size = len(marks) + len(total) + len(roster.digest)
            parts = yield from self._read(roster, [above], "total", size, 3 if below else 4)
            # The collector may have joined another list with the same key, and so add up others.
            if parts is None or not parts[0].endswith(roster.digest):
                return None
            marks = parts[0][: len(marks)]
            total = parts[0][len(marks) : len(marks) + len(total)]
        self._spared = {member for member, mark in zip(marked, marks, strict=False) if mark}
        if below:
            topic = f"total {self._key} {self.steps:x}"
            yield Post(self._key, {topic: marks + total + roster.digest})
        return total

    def _read(
        self, roster: Roster, members: Sequence[int], kind: str, size: int, turns: int
    ) -> Steps[list[bytes] | None]:
        """Return what all these members have posted in this step; None if one has not."""
        topics = {j: f"{kind} {roster.offers[j].key} {self.steps:x}" for j in members}
        found: dict[int, bytes | None] = (yield Read(topics, size, turns)) if topics else {}
        whole = []
        for member, content in found.items():
            if content is not None and len(content) == size:
                whole.append(content)
                continue
            self._missed.add(member)
            if content is not None:
                self._company.blame(member, f"a sum of {len(content)} bytes, not {size}")
        return whole if len(whole) == len(members) else None
