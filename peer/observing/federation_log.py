"""All that an observer has heard of a federation: rows, states and events, and figures of them."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Iterable, Mapping
from statistics import fmean
from typing import Any, NamedTuple

from peer.base.condition import Cause, Ending
from peer.base.recipe import Chosen
from peer.metrics.bag_groups import BagGroups, LastBag, groups_of_bags, shows_bag_groups
from peer.metrics.difference import Overall
from peer.metrics.formatting import peer_names
from peer.metrics.found_groups import FoundGroups
from peer.metrics.headline import balanced_beside, headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict_figures import (
    PeerVerdict,
    count_verdicts,
    partners_in,
    verdict_in,
    with_partners,
)
from peer.network.wire.conditions import ToldCondition, ToldFit
from peer.network.wire.devices import DeviceReport
from peer.observing.findings import ENDINGS, TOO_LATE, Finding, findings
from peer.observing.presence import (
    HERE,
    NO_MEMBER,
    Presence,
    Sighting,
    change_text,
    silence_text,
    upgrade_text,
)
from peer.plan import Plan

EVENTS = 1000
"""Events that are kept."""
KEPT = 20_000
"""Rows that are kept, about 7 kB each: of longer runs older rounds become sparser."""
RENEWALS = 500
"""Verdicts of a peer whose scores are kept for the curves, the newest."""
CATCHING_UP = 60.0
"""Seconds after its arrival for which a peer may be far behind the others."""
_YEARS = 10 * 366 * 86_400.0
_OF_GROUPS = {"grouping", "differing", "place"}
"""The keys of a fit that `summary` has under `grouping` instead."""


class Event(NamedTuple):
    """Something that happened: Unix seconds, the peer, and the rest of a sentence about it."""

    time: float
    peer: int
    text: str


class FederationLog:
    """What is known of a federation, by peer and round. `version` changes with what is added.

    `partial`: the source tells of some peers alone, so the others are not missed.
    """

    def __init__(self, plan: Plan, name: str = "", *, partial: bool = False) -> None:
        self.plan = plan
        self.headline = headline_of(plan)
        self.partial = partial
        self.version = 0
        self.overall: Overall | None = None
        """The newest verdict over all sites that a masked sum has given."""
        self._overall_round = 0
        self.renewals: dict[int, tuple[float, float]] = {}
        """The federated error and the error alone of such verdicts, by round."""
        self.alone: dict[int, float] = {}
        """The mean score of training alone by round, where a simulation has run that beside."""
        self.events: deque[Event] = deque(maxlen=EVENTS)
        self._gone: dict[int, Presence] = {}
        self.trouble = ""
        """Why the source tells less than it should at the moment; empty if it does not."""
        self.is_settled = False
        """Whether the source has told what it can of every peer."""
        self._name = name
        self._stored_groups: FoundGroups | None = None
        self._metrics: dict[int, dict[int, MetricRow]] = {}
        self._topology: dict[int, dict[int, TopologyRow]] = {}
        self._last: dict[int, MetricRow] = {}
        self._choices: dict[int, TopologyRow] = {}
        self._seen: dict[int, Sighting] = {}
        self._count = 0
        self._findings: list[Finding] = []
        self._added_findings: list[Finding] = []
        self._reviewed = -1  # the version that the findings are of

    @property
    def name(self) -> str:
        """What the federation is called."""
        return self._name or self.plan.name

    def follow(self, plan: Plan) -> None:
        """Go by another plan. All is forgotten unless only its end, pace or names differ."""
        before = self.plan
        plan = plan.model_copy(update={"devices": plan.devices or before.devices})
        if plan == before:
            return
        self.plan, self.headline = plan, headline_of(plan)
        self.version += 1
        if plan.digest != before.digest:
            self.overall, self._overall_round, self.renewals = None, 0, {}
            self._stored_groups, self.alone = None, {}
        for index, seen in [*self._seen.items()]:
            if plan.digest != before.digest:
                self.forget(index)
            elif seen.presence is Presence.FINISHED and seen.round < plan.last:
                seen.presence = Presence.UNKNOWN

    def rename(self, names: Mapping[int, str]) -> None:
        """Take in the names of devices by index."""
        known = dict(enumerate(self.plan.devices))
        known |= {i: name for i, name in names.items() if name and i < self.plan.places}
        devices = tuple(known.get(i, "") for i in range(max(known, default=-1) + 1))
        if devices != self.plan.devices:
            self.plan = self.plan.model_copy(update={"devices": devices})
            self.version += 1

    def forget(self, index: int) -> None:
        """Drop all of a peer: its index is another's now."""
        for t in self.rounds:
            self._count -= self._metrics[t].pop(index, None) is not None
            self._topology.get(t, {}).pop(index, None)
            if not self._metrics[t]:
                del self._metrics[t]
                self._topology.pop(t, None)
        for own in (self._last, self._choices, self._seen):
            own.pop(index, None)
        self._gone.pop(index, None)
        self.events = deque((e for e in self.events if e.peer != index), maxlen=EVENTS)
        self.version += 1

    def set_trouble(self, trouble: str) -> None:
        """Replace `trouble`."""
        self.version += trouble != self.trouble
        self.trouble = trouble

    def add_finding(self, finding: Finding) -> None:
        """Take in a finding that does not follow from what the devices say."""
        self._added_findings.append(finding)
        self.version += 1

    def add(self, metric: MetricRow, topology: TopologyRow | None = None) -> None:
        """Take in the rows of a peer's round; what is not of this plan is left out."""
        i, t = metric.index, metric.t
        if i >= self.plan.places or not 0 < t <= self.plan.horizon:
            return
        if topology is not None and not self._has({*topology.bag, *topology.neighbours}):
            topology = None
        latest = self._last[i].t if i in self._last else 0
        if t > latest:
            self._tell_of_round(metric, topology)
        known = self._metrics.setdefault(t, {})
        self._count += i not in known
        known[i] = metric
        if topology is not None:
            self._topology.setdefault(t, {})[i] = topology
        if t >= latest:
            self._last[i] = metric
            if topology is not None:
                self._choices[i] = topology
        self.see_round(i, t, self.headline.of(metric))
        # A peer writes its last row twice, the second time with its final traffic.
        self._see_verdict(t, verdict_in(self.plan, metric, topology or self.topology(t).get(i)))
        self._see_overall(t, metric.overall)
        if t >= self.plan.last:
            self.see(i, Presence.FINISHED, metric.time or None)
        self.version += 1
        if self._count > KEPT:
            self._thin()

    def _thin(self) -> None:
        """Forget every second round but those of the last quarter."""
        rounds = self.rounds
        for t in rounds[1 : 3 * len(rounds) // 4 : 2]:
            self._count -= len(self._metrics.pop(t))
            self._topology.pop(t, None)

    def see(self, index: int, presence: Presence, since: float | None = None) -> None:
        """Take in what is believed of a peer. One that has run the last round stays finished."""
        if not 0 <= index < self.plan.places:
            return
        seen = self._seen.setdefault(index, Sighting())
        if seen.round >= self.plan.last and presence not in NO_MEMBER:
            presence = Presence.FINISHED
        if since is not None and not abs(since - time.time()) < _YEARS:
            since = None
        if presence is not seen.presence:
            before = seen.presence
            if presence in (Presence.DEAD, Presence.LEFT):
                self._gone[index] = presence
            elif presence is Presence.ALIVE:  # a slow restart is seen joining on its way back
                before = self._gone.pop(index, before)
            seen.presence, seen.since = presence, since
            if text := change_text(before, seen):
                self._tell(since or time.time(), index, text)
            self.version += 1
        elif seen.since is None and since is not None:
            seen.since = since
            self.version += 1

    def see_round(self, index: int, t: int, score: float | None) -> None:
        """Take in that a peer has finished round t, with a score if one is told."""
        if not 0 <= index < self.plan.places or t > self.plan.horizon:
            return
        seen = self._seen.setdefault(index, Sighting())
        if t > seen.round or (t == seen.round and seen.score is None and score is not None):
            seen.round, seen.score = t, score
            self.version += 1

    def see_report(self, report: DeviceReport) -> None:
        """Take in all of a bootstrap node's report but the name and the state."""
        if (index := report.index) >= self.plan.places:
            return
        self.see_round(index, report.round, report.score)
        seen = self._seen.setdefault(index, Sighting())
        self.version += seen.path != report.path or seen.copied_at != report.copied_at
        seen.path = report.path
        seen.copied_at = report.copied_at
        seen.was_missed = bool(report.was_missed)
        self.see_condition(index, report.condition)
        self._see_overall(report.verdict_round, report.overall)
        if report.verdict is not None and report.verdict_round > seen.verdict_round:
            partners = tuple(j for j in report.partners if j < self.plan.places)
            verdict = report.verdict
            if not self.plan.groups_by_gain:  # there, only the device knows if it is isolated
                verdict = with_partners(verdict, partners)
            self._see_verdict(report.verdict_round, PeerVerdict(index, verdict, partners))

    def see_condition(
        self, index: int, condition: ToldCondition | None, texts: Mapping[str, str] | None = None
    ) -> None:
        """Take in what a peer says of its own learning; see `Sighting`."""
        if not 0 <= index < self.plan.places:
            return
        seen = self._seen.setdefault(index, Sighting())
        self.version += seen.condition != condition or seen.texts != (texts or {})
        seen.condition = condition
        seen.texts = texts or {}

    def review(self) -> None:
        """Bring the `findings` up to date. An observer does so at each look: waits grow old."""
        sightings = {index: self.sighting(index) for index in self.peers}
        found = findings(self.plan, sightings, time.time(), partial=self.partial)
        found += self._added_findings
        self.version += found != self._findings
        self._findings = found
        self._reviewed = self.version

    @property
    def findings(self) -> list[Finding]:
        """What is awaited, under way, left out or stuck."""
        if self._reviewed != self.version:
            self.review()
        return self._findings

    def fits(self) -> dict[ToldFit, list[int]]:
        """Return the members that hold each fit, the newest first, with its earliest `since`."""
        held: dict[tuple[int, tuple[int, ...]], dict[int, ToldFit]] = {}
        for index in self.members:
            if (told := self.sighting(index).condition) is not None and told.fit is not None:
                held.setdefault((told.fit.serial, told.fit.members), {})[index] = told.fit
        return {
            min(copies.values(), key=lambda fit: fit.since or math.inf): [*copies]
            for _, copies in sorted(held.items(), reverse=True)
        }

    def see_groups(self, found: FoundGroups) -> None:
        """Take in the groups of a run directory, whose peers tell no conditions."""
        self.version += found != self._stored_groups
        self._stored_groups = found

    def groups(self) -> FoundGroups | None:
        """Return what the newest fit has found out about groups; None if that is not known."""
        fits = {
            index: told.fit
            for index in (self.peers if self.partial else self.members)
            if (told := self.sighting(index).condition) is not None and told.fit is not None
        }
        # Of the copies of one fit, a member's own has the effects that others may not tell.
        newest = max(
            fits.values(),
            key=lambda fit: (fit.serial, fit.members, not fit.differing),
            default=None,
        )
        if newest is None or newest.grouping is None:
            return self._stored_groups
        places = {i: fit.place for i, fit in fits.items() if fit.place and fit.is_same_fit(newest)}
        classes = dict(enumerate(self.plan.class_names or ()))
        if positive := next((told.verdict.positive for told in self.verdicts()), None):
            classes[1] = positive
        return FoundGroups(newest.grouping, places, newest.differing or (), classes)

    def bag_groups(self) -> BagGroups | None:
        """Return which members learn together, where sums do not tell; None if it is not known."""
        if not shows_bag_groups(self.plan) or self.groups() is not None:
            return None
        bags = []
        for index in self.members:
            seen = self.sighting(index)
            apart = None if seen.condition is None else seen.condition.apart
            differ = None if seen.condition is None else seen.condition.differ
            is_away = not seen.takes_part and seen.presence is not Presence.UNKNOWN
            # The bag of a verdict is the one that the bootstrap node stores.
            if seen.verdict is not None and seen.verdict.partners is not None:
                t, members = seen.verdict_round, seen.verdict.partners
                bags.append(LastBag(index, t, members, apart, is_away, differ))
            elif (partners := self.partners_of(index)) is not None:
                bags.append(LastBag(index, seen.round, partners, apart, is_away, differ))
        verdicts = {told.index: told.verdict for told in self.verdicts()}
        return groups_of_bags(self.plan, bags, verdicts)

    def _see_overall(self, t: int, overall: Overall | None) -> None:
        if overall is None:
            return
        _keep(self.renewals, t, overall.errors.federated, overall.errors.alone)
        if t > self._overall_round:
            self.overall, self._overall_round = overall, t
            self.version += 1

    def _see_verdict(self, t: int, told: PeerVerdict | None) -> None:
        if told is None:
            return
        seen = self._seen[told.index]
        _keep(seen.renewals, t, told.verdict.federated, told.verdict.alone)
        if t >= seen.verdict_round:
            seen.verdict, seen.verdict_round = told, t
            self.version += 1

    def see_protocol(self, index: int, protocol: int | None) -> None:
        """Take in the other version of the protocol that a device speaks; None if it is this."""
        if index < self.plan.places:
            seen = self._seen.setdefault(index, Sighting())
            self.version += protocol != seen.protocol
            seen.protocol = protocol

    def see_refusal(self, index: int, detail: str) -> None:
        """Take in the words in which a device refuses to take part; none if it does not."""
        seen = self._seen.setdefault(index, Sighting())
        refusal = detail.removeprefix("this device ")
        self.version += refusal != seen.refusal
        seen.refusal = refusal

    def see_left_out(self, index: int, left_out: Iterable[int]) -> None:
        """Take in whom a peer leaves out of exchanges, because of offences."""
        seen = self._seen.setdefault(index, Sighting())
        before, seen.left_out = seen.left_out, frozenset(left_out)
        if new := sorted(seen.left_out - before):
            who = peer_names(self.plan, new)
            self._tell(time.time(), index, f"leaves {who} out, because of offences")

    @property
    def peers(self) -> list[int]:
        """The indices of all n peers; of those that are known, if others are not missed."""
        return sorted(self._seen) if self.partial or not self.plan.n else [*range(self.plan.n)]

    @property
    def rounds(self) -> list[int]:
        """The rounds of which there are rows, in order; of long runs not all."""
        return sorted(self._metrics)

    def sighting(self, index: int) -> Sighting:
        """Return the newest that is known of a peer."""
        return self._seen.get(index) or Sighting()

    def presence(self, index: int) -> Presence:
        """Return what is believed of a peer."""
        return self.sighting(index).presence

    @property
    def members(self) -> list[int]:
        """The `peers` that are neither past members nor merely invited."""
        return [index for index in self.peers if self.presence(index) not in NO_MEMBER]

    @property
    def is_over(self) -> bool:
        """Whether all members have finished. Where the membership is open, some may have left."""
        states = {self.presence(index) for index in self.members}
        return states - (set() if self.plan.n else {Presence.LEFT}) == {Presence.FINISHED}

    @property
    def round(self) -> int:
        """The round that all learning peers have finished; without any, the latest of anybody."""
        seen = self._seen.values()
        living = [own.round for own in seen if own.takes_part and own.round and _keeps_up(own)]
        return min(living) if living else max((own.round for own in seen), default=0)

    def last(self, index: int) -> MetricRow | None:
        """Return the row of a peer's last round, None before its first."""
        return self._last.get(index)

    def rows_of(self, index: int) -> list[MetricRow]:
        """Return a peer's rows, by round."""
        return [own[index] for _, own in sorted(self._metrics.items()) if index in own]

    def topology(self, t: int) -> Mapping[int, TopologyRow]:
        """Return the choices of round t, by peer."""
        return self._topology.get(t, {})

    def latest_topology(self) -> Mapping[int, TopologyRow]:
        """Return every peer's choices of its own last round."""
        return self._choices

    def partners_of(self, index: int) -> tuple[int, ...] | None:
        """Return whom a peer has last learned with; None where that is not known."""
        seen, choice, row = self.sighting(index), self._choices.get(index), self._last.get(index)
        if seen.verdict is not None and (choice is None or choice.t <= seen.verdict_round):
            return seen.verdict.partners
        if choice is None or row is None or (row.bag_size and not choice.bag):
            return None
        return partners_in(self.plan, choice)

    def verdict_of(self, index: int) -> PeerVerdict | None:
        """Return a peer's newest verdict; None if it has none, or is an attacker."""
        return self.sighting(index).verdict

    def verdicts(self) -> list[PeerVerdict]:
        """Return the members' verdicts, by index. A past member's own state keeps its last."""
        asked = self.peers if self.partial else self.members
        return [told for told in map(self.verdict_of, asked) if told is not None]

    def cluster_of(self, index: int) -> int | None:
        """Return a peer's true cluster, None where it is not known."""
        row = self._last.get(index)
        return None if row is None else row.cluster

    def values(self, t: int, name: str) -> dict[int, float]:
        """Return a column of round t, or its headline "score", by peer; of those that have it."""
        found = {
            i: self.headline.of(row) if name == "score" else getattr(row, name)
            for i, row in self._metrics.get(t, {}).items()
        }
        return {i: float(value) for i, value in found.items() if value is not None}

    def curve(self, name: str, rounds: Iterable[int] = ()) -> dict[int, tuple[float, float]]:
        """Return by round, of all or of some, the mean and the worst of a figure over the peers
        that have it."""
        found = {}
        worst = max if name == "score" and not self.headline.maximise else min
        for t in rounds or self.rounds:
            if values := self.values(t, name).values():
                found[t] = (fmean(values), worst(values))
        return found

    def summary(self) -> dict[str, Any]:
        """Return how the federation is now, JSON-able: see `peer status --json`."""
        plan, members = self.plan, self.members
        rows = [self._last[index] for index in members if index in self._last]
        scores = [self.sighting(index).score for index in members]
        told = scores if self.headline.is_accuracy else [row.accuracy for row in rows]
        accuracy = [value for value in told if value is not None]
        counts = {str(state): 0 for state in Presence}
        for index in self.peers:
            counts[str(self.presence(index))] += 1
        return {
            "name": self.name,
            "method": plan.method,
            "healthy": self.is_healthy,
            "finished": self.is_over,
            "trouble": self.trouble,
            "findings": [found._asdict() for found in self.findings],
            "fits": [
                fit.model_dump(exclude=_OF_GROUPS) | {"held_by": peers}
                for fit, peers in self.fits().items()
            ],
            **({"grouping": groups.to_json()} if (groups := self.groups()) else {}),
            **({"learn_together": formed.to_json()} if (formed := self.bag_groups()) else {}),
            "n": plan.n or len(members),
            "rounds": plan.rounds if plan.until == "open" else plan.last,
            "open_rounds": plan.until == "open",
            "pace": plan.pace,
            "round": self.round,
            "states": counts,
            "accuracy_mean": fmean(accuracy) if accuracy else None,
            "accuracy_worst": min(accuracy, default=None),
            **self.headline.summary(scores),
            "wire_sent": sum(row.wire_sent for row in self._last.values()),
            "wire_received": sum(row.wire_received for row in self._last.values()),
            **count_verdicts(told.verdict for told in self.verdicts()),
            **({"overall": self.overall.to_json()} if self.overall else {}),
            "peers": [self.peer_summary(index) for index in self.peers],
        }

    def recipes(self) -> dict[Chosen, list[int]]:
        """Return the peers by the recipe that a race has given them, as far as that is known."""
        peers: dict[Chosen, list[int]] = {}
        for index in self.peers:
            condition, row = self.sighting(index).condition, self._last.get(index)
            chosen = None if row is None else Chosen.in_json(row.notes)
            if condition is not None and condition.training is not None:
                chosen = condition.training.as_chosen()
            if chosen is not None:
                same = next((known for known in peers if known.recipe == chosen.recipe), chosen)
                peers.setdefault(same, []).append(index)
        return peers

    def peer_summary(self, index: int) -> dict[str, Any]:
        """Return how a peer is now, JSON-able."""
        row, seen = self._last.get(index), self.sighting(index)
        told: dict[str, Any] = {"index": index, "name": self.plan.name_of(index)}
        told |= {"state": str(seen.presence), "since": seen.since, "wrong": self.wrong(index)}
        told |= {"path": seen.path, "partners": self.partners_of(index)}
        if seen.condition is not None:
            told |= seen.condition.model_dump(
                mode="json",
                exclude={"is_outside": True, "apart": True, "fit": {"grouping", "differing"}},
            )
        if self.plan.partition.names:
            told["site"] = self.plan.name_of(index)
        if row is not None:
            names = ("cluster", "accuracy", "loss", "precision", "recall", "bag_size")
            told |= {name: getattr(row, name) for name in names}
            told |= {"wire_sent": row.wire_sent, "wire_received": row.wire_received}
            if (balanced := balanced_beside(self.plan, row)) is not None:
                told["balanced_accuracy"] = balanced
        if seen.round:
            told |= {"t": seen.round, "score": seen.score}
            if self.headline.is_accuracy:
                told["accuracy"] = seen.score
        if seen.verdict is not None:
            told |= {"verdict": seen.verdict.to_json(), "verdict_round": seen.verdict_round}
        return told

    @property
    def is_healthy(self) -> bool:
        """Whether nothing is known to be wrong. A finished federation needs no bootstrap node."""
        if any(found.is_stuck for found in self.findings):
            return False
        return (self.is_over or not self.trouble) and not any(map(self.fault, self.peers))

    def wrong(self, index: int) -> str:
        """Return what is wrong with a peer, empty if nothing is known to be."""
        stuck = (found.text for found in self.findings if found.is_stuck and index in found.peers)
        return self.fault(index) or next(stuck, "")

    def fault(self, index: int) -> str:
        """Return what is wrong with a peer apart from the `findings`; empty if nothing is."""
        seen = self.sighting(index)
        if seen.protocol is not None and seen.needs_upgrade:
            return upgrade_text(seen.protocol)
        return self._fault_by_presence(seen, self._last.get(index))

    def _fault_by_presence(self, seen: Sighting, row: MetricRow | None) -> str:
        if seen.failure is not None:
            was_too_late = seen.failure is Ending.ERROR and not seen.round and self.is_over
            words = TOO_LATE if was_too_late else ENDINGS[seen.failure]
            return seen.texts.get(seen.failure) or words
        match seen.presence:
            case Presence.DEAD | Presence.SUSPECT:
                return silence_text(seen)
            case Presence.LEFT if self.plan.n and self.plan.until != "open":
                return "stopped before its last round"
            case Presence.WAITED if row is None:
                return str(Presence.WAITED)
            case Presence.LEFT | Presence.REVOKED | Presence.WITHDRAWN:
                return ""
        return self._fault_in_rounds(seen, row)

    def _fault_in_rounds(self, seen: Sighting, row: MetricRow | None) -> str:
        if seen.presence is Presence.ALIVE and row is not None and self._should_keep_up(seen):
            front = max(last.t for i, last in self._last.items() if self.presence(i) in HERE)
            if (behind := front - seen.round) > max(5, self.plan.network.history):
                return f"{behind} rounds behind"
        # Conditions come through the node. Until that has heard one, the refusal is all there is.
        if seen.refusal and not seen.is_outside:
            return seen.refusal
        return "its training diverged" if row is not None and row.diverged else ""

    def _should_keep_up(self, seen: Sighting) -> bool:
        """Tell whether it is a fault if a running peer is many rounds behind the others."""
        if self.plan.epsilon or self.plan.traits.is_alone:  # such rounds have no exchange
            return False
        # Under a coordinator, a peer that returns can only catch up in the next round.
        allowed = CATCHING_UP + (self.plan.pace if self.plan.traits.is_central else 0.0)
        is_new = seen.since is not None and time.time() < seen.since + allowed
        is_fitting = seen.condition is not None and seen.condition.notice(Cause.FITTING)
        return not (is_new or is_fitting)

    def _has(self, indices: set[int]) -> bool:
        return not indices or (min(indices) >= 0 and max(indices) < self.plan.places)

    def _tell(self, when: float, index: int, text: str) -> None:
        # A peer's clock may say anything, and so may a row.
        sane = abs(when - time.time()) < _YEARS
        self.events.append(Event(when if sane else time.time(), index, text))
        self.version += 1

    def _tell_of_round(self, row: MetricRow, choice: TopologyRow | None) -> None:
        when, index = row.time or time.time(), row.index
        before = self._last.get(index)
        # Where a plan goes on, old rows are dropped, so a gap says nothing.
        if before is not None and row.t > before.t + 1 and self.plan.until is None:
            self._tell(when, index, f"caught up from round {before.t} to round {row.t}")
        if row.diverged:
            self._tell(when, index, f"its training diverged in round {row.t}")
        if refused := row.notes.get("refused"):
            listed = refused if isinstance(refused, list) else []
            who = peer_names(self.plan, [j for j in listed if isinstance(j, int) and j >= 0])
            self._tell(when, index, f"refused the models of {who or 'some peers'}")
        previous = self._choices.get(index)
        if choice is not None and previous is not None and row.notes.get("naem"):
            changes = {"+": {*choice.bag} - {*previous.bag}, "-": {*previous.bag} - {*choice.bag}}
            parts = [f"{k} {peer_names(self.plan, sorted(v))}" for k, v in changes.items() if v]
            if parts:
                self._tell(when, index, f"changes whom it learns with: {' '.join(parts)}")


def _keeps_up(seen: Sighting) -> bool:
    told = seen.condition
    return told is None or not (told.notice(Cause.TOO_SLOW) or told.notice(Cause.HANGS))


def _keep(
    renewals: dict[int, tuple[float, float]], t: int, federated: float | None, alone: float | None
) -> None:
    if federated is not None and alone is not None:
        renewals[t] = federated, alone
    if len(renewals) > RENEWALS:
        del renewals[min(renewals)]
