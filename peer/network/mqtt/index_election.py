"""The election of indices where no node assigns them: claims, as a pure state machine.

Every peer has one register that only it writes and all others read (a retained message). The
register holds its claim: an index, and whether it is settled. The rule is Fischer's mutual
exclusion (in Lamport, "A fast mutual exclusion algorithm", ACM TOCS 1987, section 2) with an index
as the critical section: read all claims, claim a free index, wait, and keep it if nobody else has
claimed it. Of several claimants the smallest id keeps it. While writes reach all others within
`SETTLE` / 2 seconds, no two peers hold one index: a later claimant has seen the earlier claim.

With a slower broker two peers can hold one index. Other peers then refuse one of them
(`peer.network.swarm.membership`), and it ends with an error.

Claims are renewed. A claim that was not renewed for `VOID_AFTER` seconds of the reader's clock is
void: when no other index is free, a new peer gets it. Writers' clocks do not count: writes are
ordered by incarnation and sequence number.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

SETTLE = 2.0
"""Seconds from reading to claiming, and from claiming to holding: twice what a broker takes."""
VOID_AFTER = 90.0
"""Seconds without renewal after which a claim counts no more."""


@dataclass(frozen=True)
class Claim:
    """What a peer claims: an index, for good if `held`; an applicant has not chosen one yet."""

    index: int | None = None
    held: bool = False


class Stamp(NamedTuple):
    """The order of one peer's writes: its incarnation, and the sequence number."""

    incarnation: int
    number: int


@dataclass
class _Rival:
    """Another's claim; `stamp` is the writer's, `renewed` the reader's time of the newest one."""

    claim: Claim
    stamp: Stamp
    renewed: float
    renewals: int = 0

    def void(self, now: float) -> bool:
        """Whether it counts no more."""
        return now >= self.renewed + VOID_AFTER


class IndexElection:
    """One peer's way to an index of its own.

    The driver writes `claim` to the peer's register whenever `tick` says that it changed, and tells
    what it reads in those of others (`hear`). `lost_sight` says that the others' registers could
    not be read for a while.

    Args:
        own: id of this peer. n: number of indices.
        wanted: an index to claim at once. strict: whether no other will do. settled: whether the
            peer holds it from earlier.
        now: monotonic seconds, as in all methods.
    """

    def __init__(
        self,
        own: str,
        *,
        n: int,
        wanted: int | None,
        strict: bool = False,
        settled: bool = False,
        now: float,
    ) -> None:
        self.claim = Claim(wanted, held=settled)
        self._own = own
        self._n = n
        self._wanted = wanted
        self._choices = [wanted] if strict and wanted is not None else range(n)
        self._since = now
        self._rivals: dict[str, _Rival] = {}

    @property
    def held(self) -> int | None:
        """The index that this peer holds, None as long as it holds none."""
        return self.claim.index if self.claim.held else None

    def hear(self, peer: str, claim: Claim, stamp: Stamp, now: float) -> None:
        """Take in what stands in the register of another; an older stamp changes nothing.

        Of more than 4 n peers no more are remembered: who invents peers cannot fill the memory.
        """
        known = self._rivals.get(peer)
        if peer == self._own or (known is not None and stamp <= known.stamp):
            return
        if known is not None:
            self._rivals[peer] = _Rival(claim, stamp, now, known.renewals + 1)
        elif len(self._rivals) < 4 * self._n:
            self._rivals[peer] = _Rival(claim, stamp, now)

    def forget(self, peer: str) -> None:
        """Note that the register of another was emptied."""
        self._rivals.pop(peer, None)

    def lost_sight(self, now: float) -> None:
        """Begin the wait anew: claims made meanwhile may not have been read."""
        self._since = now

    def tick(self, now: float) -> bool:
        """Take the next step that is due; return whether `claim` has changed."""
        if self.claim.held:
            return False
        before = self.claim
        if before.index is not None and self._beaten(before.index, now):
            self.claim = Claim(self._choose(now))
        elif now >= self._since + SETTLE:
            if before.index is None:
                self.claim = Claim(self._choose(now))
            else:
                self.claim = replace(before, held=True)
        if self.claim != before:
            self._since = now
        return self.claim != before

    def holder(self, index: int, now: float) -> str | None:
        """Return who else claims an index (who holds it, else the smallest id), None if nobody."""
        rivals = [
            (not rival.claim.held, peer)
            for peer, rival in self._rivals.items()
            if rival.claim.index == index and not rival.void(now)
        ]
        return min(rivals)[1] if rivals else None

    def others(self, now: float) -> set[str]:
        """Return the ids of the other peers whose claims are not void."""
        return {peer for peer, rival in self._rivals.items() if not rival.void(now)}

    def hopeless(self, now: float) -> bool:
        """Return whether present others (that renew their claims) hold all suitable indices."""
        alive = {
            rival.claim.index
            for rival in self._rivals.values()
            if rival.claim.held and rival.renewals and not rival.void(now)
        }
        return all(index in alive for index in self._choices)

    def _beaten(self, index: int, now: float) -> bool:
        """Whether another has the better claim to the index that this peer claims."""
        holder = self.holder(index, now)
        return holder is not None and (self._rivals[holder].claim.held or holder < self._own)

    def _choose(self, now: float) -> int | None:
        """Return a free index to claim, None where there is none.

        [choice] Applicants take the free indices in the order of their ids: peers that start
        together do not collide.
        """
        free = self._free(now)
        if self._wanted in free:
            return self._wanted
        ahead = sum(
            rival.claim.index is None and peer < self._own and not rival.void(now)
            for peer, rival in self._rivals.items()
        )
        return free[ahead % len(free)] if free else None

    def _free(self, now: float) -> list[int]:
        """Return the indices that no other has ever claimed, else those whose claims are void."""
        rivals = self._rivals.values()
        ever = {rival.claim.index for rival in rivals}
        still = {rival.claim.index for rival in rivals if not rival.void(now)}
        free = [index for index in self._choices if index not in ever]
        return free or [index for index in self._choices if index not in still]
