"""What one peer believes of the members: how it takes in gossip, and what it passes on.

Rumours may lie: records are signed only in federations with keys, beliefs never. A rumour about a
present peer is only a reason to ask that peer at its known address. Its answer (`confirm`) counts
for more than any rumour.

[choice] A live peer is *unreachable* when nobody, or another peer, answers at an address that it
advertises, for as long as a suspect has to refute. It takes part in no round, and nobody waits for
it, until it answers there (`answered`). A slow peer is never unreachable: its kernel answers.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Iterable
from typing import TYPE_CHECKING

from peer.network.swarm.member import (
    PRESENT,
    Change,
    Event,
    Member,
    addresses_of,
    agree,
    change_between,
    later_of,
    progress_of,
    same_but_newer,
    weight_of,
)
from peer.network.swarm.rings import FEW
from peer.network.swarm.roll import Roll
from peer.network.wire.fields import PeerRecord, Reason, State, Status, Update
from peer.plan import NetworkPlan
from peer.plan.keys import OPEN_PLACES

if TYPE_CHECKING:
    import numpy as np

    from peer.network.security.membership_file import Credentials

MAX_DOUBT = 8
"""Bound of the local health score; probing slows down by a factor of up to 1 + MAX_DOUBT."""
RETRANSMISSIONS = 3
"""A piece of news is sent about RETRANSMISSIONS log2(n) times by each peer that hears it."""
JOINS = 3
"""[choice] The latest joins, which are passed on in a crowd. Exchanges of views bring the rest."""
FORGET_AFTER = 3600.0
"""Seconds for which the dead are kept: old gossip must not revive them, and they are sought."""
MAX_INCARNATION = 2**52
"""Above it lies what no honest peer reaches."""
LEAP = 2**20
"""Largest step of an incarnation (they count seconds) since the last news of a peer. A larger step
is a lie that its victim could not refute."""
STRIDE = LEAP // 256
"""Largest step of an incarnation at a restart, whatever the clock says. Peers that missed 255
restarts still accept the next one."""

_FOREIGN = (Reason.SCHEMA_MISMATCH, Reason.MODEL_MISMATCH)


def suspicion_seconds(suspicion: float, n: int) -> float:
    """Return how long a suspect of n peers has to refute: news takes log n rounds of gossip."""
    return suspicion * max(1.0, math.log10(n))


class Beliefs:
    """One peer's view of the federation. `Membership` adds the probes that keep it true.

    At most one peer holds an index. While the holder is alive or suspect, another peer that claims
    the index is ignored; a dead or departed holder is replaced. Ignored are also records of another
    model or schema, of rounds beyond the plan's `rounds`, and, in experiments, of peers outside
    `reach`. With `credentials` this peer signs its record, and ignores records without the
    signature of the member that they describe. An `n` of 0 is an open membership.
    """

    def __init__(
        self,
        own: PeerRecord,
        *,
        settings: NetworkPlan,
        n: int,
        rounds: int,
        rng: np.random.Generator,
        reach: frozenset[int] | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        self._credentials = credentials
        self.own = Update(record=self._signed(own), state=State.ALIVE, status=Status())
        self.version = 0
        """Grows with every change of what is believed of anyone."""
        self._settings = settings
        self._is_open, self._n = not n, n or OPEN_PLACES
        self._rounds = rounds
        self._rng = rng
        self._reach = reach
        self._members: dict[int, Member] = {}
        self.roll = Roll(self._members, own.index)
        """Replaced at every change, except for news of how far a member is."""
        self._news: dict[int, None] = {}  # the indices whose updates are still passed on
        self._missed: set[int] = set()  # those that may have an address in `Contact.absent`
        self._index: dict[str, int] = {}
        self._displaced: OrderedDict[str, tuple[int, int]] = OrderedDict()
        self._events: list[Event] = []
        self._doubt = 0
        self._urgent: OrderedDict[str, None] = OrderedDict()

    # What is known.

    @property
    def suspicion(self) -> float:
        """Seconds that a suspect has to refute."""
        return suspicion_seconds(self._settings.suspicion, self._size)

    @property
    def _size(self) -> int:
        """n; where the membership is open, the peers that are known."""
        return len(self._members) + 1 if self._is_open else self._n

    def known(self, t: int) -> list[int]:
        """Return the sorted indices of the others in round `t`: alive or suspect, reachable."""
        return [index for index, first in self.roll.first_rounds.items() if first <= t]

    @property
    def is_crowd(self) -> bool:
        """Whether there are too many others to deal with each. In an experiment's graph, each peer
        knows other ones, so that none can rely on another."""
        reaches_all = self._reach is None or len(self._reach) >= self._n - 1
        return reaches_all and len(self._members) > FEW

    @property
    def is_complete(self) -> bool:
        """Whether a member is known for every place of the plan."""
        return len(self._members) + 1 >= self._n

    def watched(self) -> list[int]:
        """Return the sorted indices of those that this peer probes by turns: all that are present,
        or a few in a crowd."""
        return self.roll.in_rings if self.is_crowd else self.roll.present

    def unreached(self) -> list[int]:
        """Return the sorted indices of the watched who have never answered where they are."""
        return [index for index in self.watched() if not self._members[index].contact.reached]

    def is_unreachable(self, index: int) -> bool:
        """Return whether a peer lives, but nobody answers where it says that it is."""
        member = self._members.get(index)
        return member is not None and member.contact.unreachable

    def unanswered(self, peer: str) -> tuple[str, ...]:
        """Return those addresses of an unreachable peer at which it was not found; else nothing."""
        member = self._members.get(self._index.get(peer, -1))
        if member is None or not member.contact.unreachable:
            return ()
        return tuple(member.contact.absent)

    def member(self, index: int) -> Update | None:
        """Return what is believed of the peer of an index, None when it was never heard of."""
        member = self._members.get(index)
        return None if member is None else member.update

    def is_present(self, peer: str) -> bool:
        """Return whether the peer of an id is believed to be there: alive or suspect."""
        return peer in self._index and self._members[self._index[peer]].present

    def living(self) -> list[PeerRecord]:
        """Return the records of all others that are alive or suspect, by index."""
        return list(self.roll.living)

    def index_of(self, who: str) -> int | None:
        """Return the index of a peer by its id or one of its addresses, None if it is unknown."""
        return self._index[who] if who in self._index else self.roll.by_address.get(who)

    def members(self) -> list[Update]:
        """Return what is believed of all others, the dead and departed included, by index."""
        return [self._members[index].update for index in sorted(self._members)]

    def drain_events(self) -> list[Event]:
        """Return what happened since the last call."""
        events, self._events = self._events, []
        return events

    def _note_change(self) -> None:
        self.version += 1
        self.roll = Roll(self._members, self.own.record.index)

    # What is heard.

    def objection(self, record: PeerRecord) -> Reason | None:
        """Return why `record` cannot be a member, None when it can.

        Where schemas differ, that is said first: it explains why models do.
        """
        if not agree(record, self.own.record):
            return Reason.SCHEMA_MISMATCH
        if record.model != self.own.record.model:
            return Reason.MODEL_MISMATCH
        if record.index >= self._n:
            return Reason.INDEX_CLASH
        holder = self._members.get(record.index)
        taken = holder is not None and holder.present
        rival = holder.update.record.peer if holder is not None and taken else record.peer
        if record.index == self.own.record.index:
            rival = self.own.record.peer
        return None if rival == record.peer else Reason.INDEX_CLASH

    def hear(self, updates: Iterable[Update], now: float) -> list[str]:
        """Take in what another peer believes; older or weaker information changes nothing.

        Weight is (incarnation, state): a higher incarnation wins, then left, dead, suspect, alive.
        This peer refutes its own suspicion or death by a higher incarnation. The rumoured death of
        a present peer only makes it suspect: after a partition each side calls the other dead, and
        all must get the time to refute. After a rumour that it has left or moved it is probed next.
        Returns what was not believed, for a log.
        """
        lies = []
        for update in updates:
            if not self._within_reach(update.record.index):
                continue
            if self._is_revoked(update.record) and not self.fabrication(update):
                continue  # an honest sender may hear of a revocation a moment later
            if lie := self._lie(update):
                lies.append(lie)
            elif update.record.peer == self.own.record.peer:
                self._hear_of_self(update)
            else:
                self._hear_of_other(update, now)
        return lies

    def _is_revoked(self, record: PeerRecord) -> bool:
        return self._credentials is not None and self._credentials.is_revoked(record.peer)

    def _within_reach(self, index: int) -> bool:
        return self._reach is None or index in self._reach or index == self.own.record.index

    def confirm(self, update: Update, address: str, now: float) -> list[str]:
        """Take in the record of a peer that answered at `address`.

        At its known address this outweighs any rumour. Returns what was untrue, for a log.
        """
        record = update.record
        # What is believed is passed on, and who passes on a fabrication offends.
        if lie := self._forgery(record) or self.fabrication(update):
            return [lie]
        index = self._index.get(record.peer)
        member = None if index is None else self._members[index]
        if member is None or member.update.record.control != address:
            lies = self.hear([update], now)
            self.answered(record.peer, address)
            return lies
        if objection := self.objection(record):
            return [f"peer {record.index} says of itself: {objection}"]
        believed, claim = member.update, member.claim
        if self.is_expected_end(believed) and weight_of(update) < weight_of(believed):
            return []  # its farewell has overtaken this answer
        member.claim = member.farewell = None
        if (record, update.state) == (believed.record, believed.state):
            self._merge_status(member, update.status)
        else:
            self._install(update, now)
        self.answered(record.peer, address)
        current = self._members[record.index]
        if current.restarted:
            current.restarted = False
            self._events.append(Event(Change.RESTARTED, record))
        if claim is not None and claim.incarnation < record.incarnation:
            # A peer that steps aside and soon rejoins is faster than the rumour of that.
            claim = claim.model_copy(update={"first_round": record.first_round})
        forged = claim is not None and not same_but_newer(claim, record)
        if forged or record.incarnation < believed.record.incarnation:
            return [f"what was said of peer {believed.record.index} is not so"]
        return []

    def _lie(self, update: Update) -> str:
        """Return why an update cannot be true; an empty text when it can."""
        record = update.record
        if lie := self._forgery(record) or self.fabrication(update):
            return lie
        if record.peer == self.own.record.peer:
            highest = self.own.record.incarnation + LEAP
        else:
            objection = self.objection(record)
            if objection in _FOREIGN or (objection and update.state in PRESENT):
                return f"peer {record.index} is said to be {record.peer}: {objection}"
            member = self._members.get(self._index.get(record.peer, -1))
            highest = MAX_INCARNATION
            if member is not None:
                highest = member.update.record.incarnation + LEAP
        if record.incarnation > highest:
            return f"peer {record.index} is said to be of incarnation {record.incarnation}"
        return ""

    def fabrication(self, update: Update) -> str:
        """Return what in an update no honest peer passes on, "" if nothing."""
        record = update.record
        if self._credentials is not None and not self._credentials.is_signed(record):
            return f"record of peer {record.index}: not signed by it"
        if update.status.reached > self._rounds:
            return f"peer {record.index} is said to be beyond round {self._rounds}"
        return ""

    def _forgery(self, record: PeerRecord) -> str:
        """Return why a record cannot be what a member says of itself; empty when it can."""
        objection = "" if self._credentials is None else self._credentials.objection(record)
        return objection and f"record of peer {record.index}: {objection}"

    def expel(self) -> None:
        """Forget peers that are no longer members of the federation."""
        for index, member in list(self._members.items()):
            if self._forgery(member.update.record):
                del self._members[index], self._index[member.update.record.peer]
                self._note_change()
                self._events.append(Event(Change.EXPELLED, member.update.record))

    def note_status(self, index: int, status: Status) -> None:
        """Note the status that a peer has sent of itself."""
        member = self._members.get(index)
        if member is not None:
            self._merge_status(member, status)

    def _hear_of_self(self, update: Update) -> None:
        own = self.own
        same = update.record == own.record and update.state is own.state
        # Nobody knows better how far this peer is.
        ahead = progress_of(update.status) > progress_of(own.status)
        if (same and not ahead) or weight_of(update) < weight_of(own):
            return
        if own.state is not State.ALIVE:
            return
        # Suspected, declared dead, forged, or a record of an earlier life of this peer.
        incarnation = max(own.record.incarnation, update.record.incarnation) + 1
        self._set_own(incarnation=incarnation)
        if update.state is not State.ALIVE:
            self._raise_doubt()
            self._events.append(Event(Change.REFUTED, self.own.record))

    def _hear_of_other(self, update: Update, now: float) -> None:
        if self.objection(update.record) is not None:
            return  # one that is gone, whose index another has by now
        record = update.record
        current = self._members.get(self._index.get(record.peer, -1))
        if current is None:
            if weight_of(update) > self._displaced.get(record.peer, (-1, 0)):
                self._install(update, now)
            return
        believed = current.update
        if weight_of(update) > weight_of(believed):
            if current.present and not self.is_expected_end(update):
                if not self._may_believe(current, update):
                    return
                if update.state is State.DEAD:
                    update = update.model_copy(update={"state": State.SUSPECT})
                if weight_of(update) <= weight_of(believed):
                    return
            if record.incarnation == believed.record.incarnation:
                update = update.model_copy(
                    update={"status": later_of(believed.status, update.status)}
                )
            self._install(update, now)
        elif record.incarnation == believed.record.incarnation:
            self._merge_status(current, update.status)

    def _may_believe(self, member: Member, rumour: Update) -> bool:
        """Tell whether news of a present member count before it is asked, and see that it is."""
        record, known = rumour.record, member.update.record
        if not same_but_newer(known, record):
            member.claim = record
        elif rumour.state is State.LEFT:
            if self.is_crowd and record.incarnation > known.incarnation:
                member.farewell = rumour
        else:
            # If a whole crowd asked a suspect at once, it would be even slower to answer.
            if rumour.state is not State.ALIVE and record.index in self.watched():
                self._urgent[record.peer] = None
            return True
        self._urgent[record.peer] = None
        return False

    def is_expected_end(self, update: Update) -> bool:
        """Tell whether a member of a crowd is said to have left after the last round, which this
        peer has finished too. That needs no check, since this peer wants nothing of it any more."""
        are_done = update.status.done and self.own.status.done
        return self.is_crowd and are_done and update.state is State.LEFT

    def _install(self, update: Update, now: float) -> None:
        """Store an update under its index, in place of the last holder and of the peer's last
        index."""
        record = update.record
        before = self._index.get(record.peer, record.index)
        if before != record.index:
            del self._members[before]
        holder = self._members.get(record.index)
        if holder is not None and holder.update.record.peer != record.peer:
            self._displace(holder.update)
        self._displaced.pop(record.peer, None)
        self._put(update, now)
        if update.state is State.ALIVE and before == record.index:
            self.spoke(record, now)

    def _displace(self, old: Update) -> None:
        """Remember the weight of a peer that lost its index: old gossip must not restore it."""
        del self._index[old.record.peer]
        self._displaced[old.record.peer] = weight_of(old)
        if len(self._displaced) > 2 * self._n:
            self._displaced.popitem(last=False)

    def _merge_status(self, member: Member, status: Status) -> None:
        later = later_of(member.update.status, status)
        if later is not member.update.status:
            member.update = member.update.model_copy(update={"status": later})
            # In a crowd, the news of its rounds would leave no room for any other.
            if not self.is_crowd:
                member.sent = 0
                self._news[member.update.record.index] = None
            self.version += 1

    def _put(self, update: Update, now: float) -> None:
        """Store `update` as the present belief, and note what it changes."""
        record = update.record
        before = self._members.get(record.index)
        same = before is not None and before.update.record.peer == record.peer
        old = before.update.state if before is not None and same else None
        member = Member(update, is_newcomer=not same, needs_probe=self.is_crowd)
        if before is not None and same and addresses_of(before.update) == addresses_of(update):
            member.contact = before.contact
        if before is not None and same and addresses_of(before.update) != addresses_of(update):
            self._events.append(Event(Change.MOVED, before.update.record))
        elif before is not None and same and before.present:
            # In one life a peer only moves on.
            member.restarted = update.status.published < before.update.status.published
            if member.restarted:
                self._urgent[record.peer] = None
        match update.state:
            case State.SUSPECT:
                member.deadline = now + self.suspicion
            case State.DEAD | State.LEFT:
                member.deadline = now + FORGET_AFTER
        self._members[record.index] = member
        self._news[record.index] = None
        self._index[record.peer] = record.index
        self._note_change()
        change = change_between(old, update.state)
        if change is not None:
            self._events.append(Event(change, record))

    # What this peer says of itself.

    def set_status(self, status: Status) -> None:
        """Set this peer's status, which travels with its next messages."""
        self.own = self.own.model_copy(update={"status": status})

    def set_first_round(self, t: int) -> None:
        """Set the first round in which this peer takes part."""
        self._set_own(incarnation=self.own.record.incarnation + 1, first_round=t)

    def leave(self, *, has_failed: bool = False) -> None:
        """Mark this peer as leaving. One that `has_failed` calls itself dead, so that nobody takes
        its end for a wanted stop."""
        self._set_own(incarnation=self.own.record.incarnation + 1)
        last_state = State.DEAD if has_failed else State.LEFT
        self.own = self.own.model_copy(update={"state": last_state})

    def _set_own(self, **fields: int) -> None:
        record = self._signed(self.own.record.model_copy(update=fields))
        self.own = self.own.model_copy(update={"record": record})

    def _signed(self, record: PeerRecord) -> PeerRecord:
        return record if self._credentials is None else self._credentials.sign(record)

    # What is passed on.

    def gossip(self, limit: int, *, to: str = "") -> tuple[Update, ...]:
        """Return up to `limit` updates: this peer's, then the receiver `to`'s (which it may
        refute), then the least often sent news."""
        updates = [self.own]
        receiver = self._members.get(self._index.get(to, -1))
        if receiver is not None:
            updates.append(receiver.update)
        budget = RETRANSMISSIONS * max(1, math.ceil(math.log2(len(self._members) + 2)))
        self._news = {
            index: None
            for index in self._news
            if index in self._members and self._members[index].sent < budget
        }
        if self.is_crowd:
            # After its start, each has hundreds of joins to tell, which all have heard of.
            for index in [i for i in self._news if self._members[i].is_newcomer][:-JOINS]:
                del self._news[index]
        news = [self._members[i] for i in self._news if self._members[i] is not receiver]
        news.sort(key=lambda member: member.sent)
        for member in news[: max(0, limit - len(updates))]:
            member.sent += 1
            updates.append(member.update)
        return tuple(updates[:limit])

    def everyone(self, *, to: str = "") -> list[Update]:
        """Return all updates: this peer's, the receiver `to`'s, the living at random, the rest."""
        others = [self._members[int(i)] for i in self._rng.permutation(sorted(self._members))]
        others.sort(key=lambda member: (member.update.record.peer != to, not member.present))
        return [self.own, *(member.update for member in others)]

    # Where the living are not found.

    def doubts(self, peer: str, address: str) -> bool:
        """Return whether a request to a peer failed at an address, and none has succeeded since."""
        member = self._members.get(self._index.get(peer, -1))
        return member is not None and address in member.contact.doubted

    def spoke(self, record: PeerRecord, now: float) -> None:
        """Note another sign that a peer lives at its recorded address than an answer there."""
        member = self._members.get(self._index.get(record.peer, -1))
        if member is not None and addresses_of(member.update) == (record.control, record.data):
            member.contact.spoke = now

    def answered(self, peer: str, address: str) -> None:
        """Note that a peer itself answered at an address."""
        member = self._members.get(self._index.get(peer, -1))
        if member is None or address not in addresses_of(member.update):
            return
        contact, record = member.contact, member.update.record
        if address == record.control and not contact.reached:
            contact.reached = True
            self.version += 1
        contact.starved_since = math.inf
        contact.doubted.discard(address)
        contact.absent.pop(address, None)
        if contact.unreachable and not contact.absent:
            contact.unreachable = False
            self._note_change()
            self._events.append(Event(Change.REACHABLE, record))

    def absent(self, peer: str, address: str, now: float) -> None:
        """Note that nobody, or another peer, is at an address of a peer.

        A peer is unreachable when this lasts as long as a suspect has to refute, and it gives signs
        of life meanwhile.
        """
        member = self._members.get(self._index.get(peer, -1))
        if member is None or address not in addresses_of(member.update):
            return
        contact = member.contact
        contact.doubted.add(address)
        self._missed.add(self._index[peer])
        since = contact.absent.setdefault(address, now)
        lives = member.present and contact.spoke >= max(since, now - self.suspicion)
        if lives and not contact.unreachable and now - since >= self.suspicion:
            contact.unreachable = True
            self._note_change()
            self._events.append(Event(Change.UNREACHABLE, member.update.record))

    def slow(self, peer: str, address: str) -> None:
        """Note that somebody is at an address of a peer's, but did not answer in time."""
        member = self._members.get(self._index.get(peer, -1))
        if member is not None and not member.contact.unreachable:
            member.contact.absent.pop(address, None)

    def _raise_doubt(self) -> None:
        self._doubt = min(MAX_DOUBT, self._doubt + 1)
