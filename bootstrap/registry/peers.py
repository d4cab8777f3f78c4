"""The peers of a bootstrap node: who has which index, who is present, and how far each is."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from bootstrap.registry.bulletin import Bulletin
from bootstrap.registry.device_log import DeviceLog
from bootstrap.registry.encoding_store import EncodingStore
from bootstrap.registry.entrance import Entrance
from bootstrap.registry.index_registry import Registry
from bootstrap.registry.reachability import Reachability
from bootstrap.registry.results import Results
from peer.errors import RefusedError, UserError
from peer.joining.agreement.requests import Roster, introduction
from peer.network.swarm.rings import FEW
from peer.network.transport.transport import Transport
from peer.network.wire.fields import MAX_UPDATES, PeerRecord, Reason, Stage, State, Update
from peer.network.wire.messages import (
    Announce,
    Conclusion,
    Done,
    Known,
    Leave,
    Meet,
    Members,
    Reply,
    Share,
)
from peer.plan import Plan

log = logging.getLogger(__name__)

LOST_AFTER = 20.0
"""Seconds without an announcement after which a peer is no longer present. Peers announce every few
seconds, and every 14 at rest."""
MAX_LINES = 1000
"""Lines of the log about one peer: one that comes and goes without end must not fill the disk."""


@dataclass
class RegisteredPeer:
    """A peer as this node sees it: its last announcement, and when that came."""

    update: Update
    seen: float

    @property
    def present(self) -> bool:
        """Whether it is here: neither lost nor gone on purpose."""
        return self.update.state is State.ALIVE

    def has_overtaken(self, record: PeerRecord, now: float) -> bool:
        """Tell whether its last farewell has just come, ahead of an announcement of this record."""
        own = self.update
        is_older = record.peer == own.record.peer and record.incarnation < own.record.incarnation
        return is_older and own.state is State.LEFT and own.status.done and now < self.seen + 1.0


class Peers:
    """Takes in what peers say of themselves, and answers their requests from its creation on.

    The docstring of `BootstrapNode` explains the arguments.
    """

    def __init__(
        self,
        plan: Plan,
        entrance: Entrance,
        transport: Transport,
        state: Path | None,
        *,
        reclaim_after: float,
        clock: Callable[[], float],
    ) -> None:
        self.plan, self._entrance, self._state, self._clock = plan, entrance, state, clock
        self._credentials, self._started = transport.credentials, clock()
        if plan.pace:  # a peer that rests between two announcements is not absent
            reclaim_after = max(reclaim_after, LOST_AFTER)
        self.registry = Registry(
            n=plan.places,
            plan=plan.digest,
            model=plan.model_digest,
            reclaim_after=math.inf if entrance.keeps_places else reclaim_after,
        )
        self.registered: dict[int, RegisteredPeer] = {}
        self.roster = Roster(plan.places, clock)
        self.results = Results(plan, patience=plan.network.linger, now=self._started)
        self.devices = DeviceLog(plan, state)
        self.reachability = Reachability(transport, clock)
        self.encoding = EncodingStore(transport, state)
        self._bulletin = Bulletin(self._update_if_present)
        self._strain = transport.activity.strain
        self._lines: Counter[int] = Counter()
        transport.router.add(Announce, self._announce)
        transport.router.add(Meet, self._meet)
        transport.router.add(Share, self.encoding.share)
        transport.router.add(Members, self._members)
        transport.router.add(Leave, self._leave)
        transport.router.add(Conclusion, self._take_conclusion)

    def load(self, state: Path) -> None:
        """Take over what a state directory holds. Raises UserError or StateError."""
        try:
            self.registry.load(state, self._clock())
            self.registry.save(state)
            self.results.load(state)
            self.devices.load()
        except OSError as error:
            raise UserError(f"cannot write to {state}: {error.strerror}") from None

    def here(self) -> list[int]:
        """Return the indices of those that are present."""
        return [index for index, entry in self.registered.items() if entry.present]

    def presence(self) -> str:
        """Return how many are present, in words."""
        return f"{len(self.here())} of {self.plan.n or len(self.registry.holders())} present"

    def id_if_present(self, index: int) -> str | None:
        """Return the id of the peer that is present by an index, and can be asked for models."""
        entry = self.registered.get(index)
        if entry is None or not entry.present:
            return None
        record = entry.update.record
        return None if record.data in self.reachability.unanswered(record.peer) else record.peer

    def _update_if_present(self, index: int) -> Update | None:
        entry = self.registered.get(index)
        return entry.update if entry is not None and entry.present else None

    def lose(self, index: int) -> None:
        """Count a peer as present no more, until it announces itself again."""
        entry = self.registered[index]
        if entry.present:
            entry.update = entry.update.model_copy(update={"state": State.DEAD})
            if not self._forgery(entry.update):  # a revocation has its own line
                self._log("lost", index)

    def excuse_silence(self) -> None:
        """Give all peers their time anew: this node has slept, and could hear nobody."""
        self._started = self._clock()
        for entry in self.registered.values():
            entry.seen = self._started

    def lose_the_silent(self) -> None:
        """Mark peers as absent that have not announced for long, or are no longer members."""
        oldest = self._clock() - LOST_AFTER - self._strain.allowance
        for index, entry in self.registered.items():
            if entry.present and (entry.seen < oldest or self._forgery(entry.update)):
                self.lose(index)
        self._forget_the_revoked()
        with suppress(RefusedError):  # it is logged, and tried again
            self._save_registry()
        if oldest > self._started:  # those who were there before a restart have had their time
            waiting = [update.record.index for update in self.roster.present()]
            self.devices.lose_all_but({*self.here(), *waiting})

    def _forget_the_revoked(self) -> None:
        for peer, index in self.registry.holders().items():
            if not self._entrance.allows(peer, index):
                self.registry.give_up(peer)
                self.results.forget(index)
                self.registered.pop(index, None)

    def keep_results(self, *, at_once: bool = False) -> None:
        """Write the results and the devices' reports, as far as that is due."""
        self.devices.save(at_once=at_once)
        if self.results.changed and self._state is not None:
            try:
                self.results.save(self._state)
            except OSError as error:
                log.error("cannot write to %s: %s", self._state, error.strerror)

    def _save_registry(self) -> None:
        """Put on the disk what was promised. Raises RefusedError BUSY where that fails for now."""
        if self.registry.changed and self._state is not None:
            try:
                self.registry.save(self._state)
            except OSError as error:
                log.error("cannot write to %s: %s", self._state, error.strerror)
                raise RefusedError(Reason.BUSY, "cannot save the registry") from None

    def enrol(self, peer: str, wanted: int | None) -> int:
        """Return a peer's index: that of its ticket, else the `wanted` one if it is free.

        Raises RefusedError.
        """
        self._forget_the_revoked()
        reserved = self._entrance.index_of(peer)
        index = self.registry.enrol(peer, wanted if reserved is None else reserved, self._clock())
        self._save_registry()
        return index

    def note(self, sender: str, said: Update) -> None:
        """Take in what a peer says of itself. Raises RefusedError."""
        record = said.record
        self._check_own(sender, said)
        if self.registry.differs(record):
            # Only a finished round stores schema and model, so these have nothing to lose.
            for peer, index in self.registry.holders().items():
                if self.devices.ended_before_learning(index):
                    self.registry.withdraw(peer)
        self.registry.announce(record, self._clock(), is_settled=bool(self.encoding.text))
        update = said.model_copy(update={"state": State.ALIVE})
        before = self.registered.get(record.index)
        if before is not None and before.update.record.peer != record.peer:
            before = None
        self.registered[record.index] = RegisteredPeer(update, self._clock())
        if before is None or not before.present:
            self._log("joined" if before is None else "returned", record.index)
        if before is None or not before.present or before.update.record != record:
            self._bulletin.post(record.index)
        self._note_result(update)
        self._save_registry()

    def _note_result(self, update: Update) -> None:
        """Take in how far a peer says it is, and say when it has finished."""
        index = update.record.index
        before = self.results.has_finished(index)
        self.results.note(index, update.record.peer, update.status)
        self.devices.note(update)
        if self.results.has_finished(index) and not before:
            self._log("finished", index)

    def _announce(self, request: Announce) -> Reply:
        record = request.update.record
        before = self.registered.get(record.index)
        if before is None or not before.has_overtaken(record, self._clock()):
            self.note(request.sender, request.update)
        elsewhere = None
        if before is not None and before.present and before.update.record.peer == record.peer:
            elsewhere = before.update if before.update.record.control != record.control else None
        known = self._known(to=request.sender, first=elsewhere, least=FEW)
        if request.update.status.finished and not known.updates:
            # A device that comes back must not wait for those that have finished meanwhile.
            ended = (entry.update for entry in self.registered.values() if not entry.present)
            farewells = [*islice((update for update in ended if update.status.done), 1)]
            return known.model_copy(update={"updates": tuple(farewells)})
        return known

    def _meet(self, request: Meet) -> Reply:
        """Tell a peer that has no model yet where the others are."""
        members = [entry.update for entry in self.registered.values() if entry.present]
        others = [*self.roster.present(), *members]
        if request.update is not None:
            record = request.update.record
            self._check_own(request.sender, request.update)
            self.registry.hold(record, self._clock())
            self.roster.note(request.update)
            self.devices.note(request.update, is_joining=True)
            if request.standing.for_tables().stage is Stage.WAITING:
                self.registry.withdraw(record.peer)
                if record.index in self.registered:
                    self.lose(record.index)
        self._save_registry()
        return introduction(request, self.encoding.standing, others)

    def _take_conclusion(self, request: Conclusion) -> Reply:
        index = self.registry.index_of(request.sender)
        if index is None or request.round > self.plan.horizon:
            raise RefusedError(Reason.BAD_REQUEST, "no verdict of a peer's round")
        self.devices.conclude(index, request)
        return Done()

    def _members(self, request: Members) -> Reply:
        return self._known(to=request.sender)

    def _leave(self, request: Leave) -> Reply:
        self._check_own(request.sender, request.update)
        index = request.update.record.index
        # It may have joined an earlier life of this node.
        if self.registry.index_of(request.sender) == index:
            has_failed = request.update.state is State.DEAD
            state = State.DEAD if has_failed else State.LEFT
            update = request.update.model_copy(update={"state": state})
            self.registered[index] = RegisteredPeer(update, self._clock())
            self._note_result(update)
            if not update.status.done:
                self._log("failed" if has_failed else "left", index)
        return Done()

    def _check_own(self, sender: str, update: Update) -> None:
        if update.record.peer != sender:
            raise RefusedError(Reason.BAD_REQUEST, "the update must be the sender's own")
        if forgery := self._forgery(update):
            raise RefusedError(Reason.BAD_REQUEST, forgery)
        if not self._entrance.allows(sender, update.record.index):
            raise RefusedError(Reason.BAD_REQUEST, "the index must be that of the ticket")
        if update.status.reached > self.plan.horizon:
            raise RefusedError(Reason.BAD_REQUEST, f"the plan has {self.plan.rounds} rounds")

    def _forgery(self, update: Update) -> str:
        """Return why a record is not what a member says of itself; empty when it is."""
        return "" if self._credentials is None else self._credentials.objection(update.record)

    def _known(self, *, to: str, first: Update | None = None, least: int = MAX_UPDATES) -> Known:
        """Return present peers other than the receiver: those new to it, and `least` at least.

        `first` is the receiver's own update, when it was at another address a moment ago.
        """
        own = [] if first is None else [first]
        updates = self._bulletin.read(self.registry.index_of(to), own, least)
        return Known(updates=updates, unanswered=self.reachability.unanswered(to))

    def _log(self, what: str, index: int) -> None:
        self._lines[index] += 1
        if self._lines[index] > MAX_LINES:
            return
        if self._lines[index] == MAX_LINES:
            what += " (the last line about it)"
        # A newcomer has finished no round itself: it joins in that of the others.
        counted = [index, *self.here()] if what.startswith("joined") else [index]
        finished = max(self.registered[own].update.status.finished for own in counted)
        peer = self.registered[index].update.record.peer
        name = (self._credentials and self._credentials.name_of(peer)) or f"peer {index}"
        log.info("%s %s in round %d: %s", name, what, finished, self.presence())
