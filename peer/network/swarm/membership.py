"""Membership and failure detection (SWIM) as a pure state machine, with the time passed in.

Das, Gupta and Motivala, "SWIM" (DSN 2002): each peer pings one other at a time in a shuffled
round-robin (section 4.3); a peer that does not answer is pinged through `HELPERS` others, then
suspected (section 4.2), and declared dead unless it refutes in time by raising its incarnation
number. News is piggybacked on pings, the least often sent first, each O(log n) times (section 4.1).
Dadgar, Phillips and Currey, "Lifeguard" (DSN-W 2018): a peer that has reason to doubt itself
probes more slowly. In a crowd, the round-robin has only the few of `peer.network.swarm.rings`.

The driver (`peer.network.swarm.swarm`) calls `tick` every `tick_interval` seconds, pings whom it
returns, and reports `ping_ok` or `ping_failed`; the latter returns the helpers to ask, whose
failure is reported to `helpers_failed`. Nothing here waits, reads a clock or draws from any other
generator than the one given. While the view `is_settled`, the driver may skip ticks (`rested`).
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from peer.network.swarm.beliefs import Beliefs, suspicion_seconds
from peer.network.swarm.member import Member, addresses_of
from peer.network.swarm.rings import FEW
from peer.network.wire.fields import PeerRecord, State, Status, Update
from peer.plan import NetworkPlan, Plan

if TYPE_CHECKING:
    import numpy as np

    from peer.network.security.membership_file import Credentials

HELPERS = 3
"""Others that are asked to ping who did not answer."""
PROBES_A_TICK = 4
"""[choice] Probes that begin at once in a crowd. No more than `FEW` are ever under way."""
SPREAD = 5
"""Probes after which a piece of news has spread among ten peers."""
SLOWEST_TICKS = 5
"""The most by which ticks slow down, since they must show when an overload is over."""
STARVATION = 60.0
"""[choice] Seconds for which a peer may be silent while its process is seen to run."""
RECHECKS = 8
"""Peers that were not found at their addresses that are looked for again in a `probe_interval`."""


def detection_seconds(plan: Plan) -> float:
    """Return how long after its death a peer is called dead, if the first probe finds it so."""
    network = plan.network
    suspicion = suspicion_seconds(network.suspicion, plan.n or plan.quorum)
    return network.probe_interval + network.probe_timeout + suspicion


class Membership(Beliefs):
    """Decides whom to probe, and who is dead. `Beliefs` explains the arguments."""

    def __init__(
        self,
        own: PeerRecord,
        *,
        settings: NetworkPlan,
        n: int,
        rounds: int,
        rng: np.random.Generator,
        now: float,
        reach: frozenset[int] | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        super().__init__(
            own,
            settings=settings,
            n=n,
            rounds=rounds,
            rng=rng,
            reach=reach,
            credentials=credentials,
        )
        self._order: list[int] = []
        self._slowdown = 1.0
        self._probing: dict[str, float] = {}
        self._next_probe = now
        self._ticked = now
        self._unblocked = -math.inf

    @property
    def tick_interval(self) -> float:
        """Seconds between two calls of `tick`."""
        return self._settings.probe_interval / 5 * min(self._slowdown, SLOWEST_TICKS)

    @property
    def probe_timeout(self) -> float:
        """Seconds until a ping counts as failed: longer while this peer doubts itself."""
        return self._settings.probe_timeout * (1 + self._doubt)

    @property
    def spreading(self) -> float:
        """Seconds of probing in which a piece of news reaches everybody."""
        return suspicion_seconds(SPREAD * self._settings.probe_interval, self._size)

    @property
    def is_settled(self) -> bool:
        """Whether there is no doubt about anybody that probes would have to clear up."""
        is_in_doubt = self._urgent or (self._doubt and self.roll.present) or self._not_found()
        return not is_in_doubt and not any(member.present for member in self.roll.timed)

    def successor(self) -> PeerRecord | None:
        """Return the live peer with the next index, in a ring; None if this peer is alone."""
        index = self.own.record.index
        return min(self.living(), key=lambda other: (other.index - index) % self._n, default=None)

    def rested(self, until: float) -> None:
        """Note that the ticks before `until` were skipped on purpose: that was no blockage."""
        self._ticked = max(self._ticked, until)

    def tick(self, now: float, *, resting: bool = False, slowdown: float = 1.0) -> list[PeerRecord]:
        """Declare dead who did not refute in time, and return whom to ping now.

        A `resting` peer leaves out the round-robin. At a starved peer, the clocks of probes and of
        suspicions run slower by the factor `slowdown`.
        """
        self._notice_blockage(now)
        self._slowdown = slowdown
        if slowdown > 1:
            lost = (now - self._ticked) * (1 - 1 / slowdown)
            self._next_probe += lost
            self._put_off(lost)
        self._ticked = now
        self._expire(now)
        if now >= self._next_probe and not resting:
            self._next_probe = now + self._settings.probe_interval * (1 + self._doubt)
            for index in [*self._next_in_order(), *self._not_found()]:
                self._urgent[self._members[index].update.record.peer] = None
        targets: list[PeerRecord] = []
        room = max(PROBES_A_TICK, round(FEW / slowdown)) - len(self._probing)
        most = min(PROBES_A_TICK, room) if self.is_crowd else room
        while self._urgent and len(targets) < most:
            peer, _ = self._urgent.popitem(last=False)
            if self.is_present(peer) and peer not in self._probing:
                self._probing[peer] = now
                targets.append(self._members[self._index[peer]].update.record)
        return targets

    def rumoured_elsewhere(self, peer: str) -> bool:
        """Return whether a peer is said to have moved from where it is believed to be."""
        member = self._members.get(self._index.get(peer, -1))
        return member is not None and member.claim is not None

    def vacated(self, peer: str, now: float) -> None:
        """Note that nobody listens at a peer's address any more: move it to the rumoured address.

        [choice] It is not suspected first: nobody is there to refute, and a peer that restarted at
        another port must not keep the others waiting.
        """
        member = self._members.get(self._index.get(peer, -1))
        self._probing.pop(peer, None)
        if member is None or member.claim is None or self.objection(member.claim) is not None:
            return
        self._install(Update(record=member.claim, state=State.ALIVE, status=Status()), now)

    def unreachable(self, index: int, address: str = "") -> None:
        """Note that a request to a peer at `address` failed; probe both next."""
        member = self._members.get(index)
        if member is not None and member.present:
            self._urgent[member.update.record.peer] = None
            if address in addresses_of(member.update):
                member.contact.doubted.add(address)

    def reprieve(self, peer: str, now: float) -> None:
        """Keep a suspect's last probe ahead of it: its refutation is slow in coming."""
        member = self._members.get(self._index.get(peer, -1))
        if member is not None and member.update.state is State.SUSPECT:
            member.deadline = max(
                member.deadline, now + self.suspicion / 2 + 2 * self.tick_interval
            )
            member.needs_probe = True

    def excuses_silence(self, peer: str, now: float) -> bool:
        """Note that ZeroMQ's own thread has greeted at a silent peer's address, and tell whether
        that peer counts as starved. After `STARVATION` seconds without an answer it is stuck.

        Among a few this counts for nothing, because each of them sees a slow peer's late answers.
        """
        if peer not in self._index or not self.is_crowd:
            return False
        contact = self._members[self._index[peer]].contact
        contact.starved_since = min(contact.starved_since, now)
        return now < contact.starved_since + STARVATION * self._slowdown

    def deserted(self, peer: str) -> None:
        """Note that a peer's host refuses connections to it, which no slowness here explains."""
        member = self._members.get(self._index.get(peer, -1))
        if member is not None and member.update.state is State.SUSPECT:
            member.is_deserted = True

    def _not_found(self) -> list[int]:
        """Return a few of those present who were not found at an address, the latest news first."""
        lost = [own.update.record.index for own in self._absentees() if own.present]
        lost.sort(key=lambda i: (self._members[i].contact.unreachable, i))
        return lost[:RECHECKS]

    def _absentees(self) -> list[Member]:
        """Return the members that were not found at an address."""
        kept = self._missed & self._members.keys()
        self._missed = {index for index in kept if self._members[index].contact.absent}
        return [self._members[index] for index in self._missed]

    def ping_ok(self, peer: str) -> None:
        """Note that a pinged peer answered, or a helper heard it answer."""
        self._end_probe(peer)
        self._doubt = max(0, self._doubt - 1)

    def ping_failed(self, peer: str, now: float) -> list[PeerRecord]:
        """Note that a pinged peer did not answer; return the helpers to ask.

        Without any helper the peer is suspected at once. Silence confirms a rumoured farewell.
        """
        if self._excused(peer, now):
            return []
        member = self._members.get(self._index.get(peer, -1))
        if member is not None and member.farewell is not None:
            self._end_probe(peer)
            self._install(member.farewell, now)
            return []
        watched = [self._members[index] for index in self.watched()]
        helpers = [own.update.record for own in watched if own.is_sound and own is not member]
        # In a crowd, the first to suspect a member has asked helpers for all.
        is_known = self.is_crowd and member is not None and member.update.state is not State.ALIVE
        if is_known or not helpers:
            self._suspect(peer, now)
            return []
        chosen = self._rng.permutation(len(helpers))[:HELPERS]
        return [helpers[int(i)] for i in chosen]

    def helpers_failed(self, peer: str, now: float, *, answered: bool) -> None:
        """Note that no helper reached the peer; `answered`: whether any helper answered.

        If none did, the fault may be this peer's own (Lifeguard's missed nacks).
        """
        if self._excused(peer, now):
            return
        if not answered:
            self._raise_doubt()
        self._suspect(peer, now)

    def _excused(self, peer: str, now: float) -> bool:
        """Return whether a failed probe means nothing, because this peer was blocked meanwhile."""
        self._notice_blockage(now)
        started = self._probing.get(peer)
        # A starved peer is blocked all the time, and its time-outs have allowed for that.
        if started is not None and (started >= self._unblocked or self._is_blocked_often):
            return False
        self._probing.pop(peer, None)
        self._urgent[peer] = None
        return True

    @property
    def _is_blocked_often(self) -> bool:
        return self._slowdown > SLOWEST_TICKS

    def _notice_blockage(self, now: float) -> None:
        """Extend all deadlines by the time in which this process did not run."""
        blocked = now - self._ticked - self.tick_interval
        if blocked <= max(self.tick_interval, self._settings.probe_timeout / 2):
            return
        self._ticked = self._unblocked = now
        if not self._is_blocked_often:  # or the probes would slow down twice for one cause
            self._raise_doubt()
        self._put_off(blocked)

    def _put_off(self, seconds: float) -> None:
        """Give all whose silence is being timed so many seconds more."""
        for member in self.roll.timed:
            if member.update.state is State.SUSPECT and not member.is_deserted:
                member.deadline += seconds
        for member in self._absentees():
            for address in member.contact.absent:
                member.contact.absent[address] += seconds

    def _expire(self, now: float) -> None:
        soon = now + self.suspicion / 2
        for member in [own for own in self.roll.timed if own.deadline <= soon]:
            if member.present and member.needs_probe:
                # No refutation has come by gossip, and nobody dies without a last probe.
                self._urgent[member.update.record.peer] = None
            elif member.deadline > now:
                continue
            elif member.present:
                self._put(member.update.model_copy(update={"state": State.DEAD}), now)
            else:
                del self._members[self._index.pop(member.update.record.peer)]
                self._note_change()

    def _next_in_order(self) -> list[int]:
        """Return the next index of the round-robin, shuffled anew each time around; or nothing."""
        for _ in range(2):
            while self._order:
                if (index := self._order.pop()) in self.watched():
                    return [index]
            self._order = [int(index) for index in self._rng.permutation(self.watched())]
        return []

    def _end_probe(self, peer: str) -> None:
        self._probing.pop(peer, None)
        if peer in self._index:
            self._members[self._index[peer]].needs_probe = False

    def _suspect(self, peer: str, now: float) -> None:
        self._end_probe(peer)
        member = self._members.get(self._index.get(peer, -1))
        if member is None or member.update.state is not State.ALIVE:
            return
        # Who is known to be unreachable, and speaks by turns with all, is not suspected each time.
        turns = 2 * self._size * self._settings.probe_interval
        if not member.contact.unreachable or now > member.contact.spoke + self.suspicion + turns:
            self._put(member.update.model_copy(update={"state": State.SUSPECT}), now)
