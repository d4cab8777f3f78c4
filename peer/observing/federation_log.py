"""All that an observer has heard of a federation: rows, states and events, and figures of them."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable, Mapping
from enum import StrEnum
from statistics import fmean
from typing import Any, NamedTuple

from peer.headline import balanced_beside, headline_of
from peer.metrics import MetricRow, TopologyRow
from peer.plan import Plan
from peer.verdict_figures import PeerVerdict, count_verdicts, verdict_in

EVENTS = 1000
"""Events that are kept."""
KEPT = 20_000
"""Rows that are kept, about 7 kB each: of longer runs older rounds become sparser."""
_YEARS = 10 * 366 * 86_400.0


class Presence(StrEnum):
    """What an observer believes of a peer."""

    WAITED = "not here yet"
    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    LEFT = "left"
    FINISHED = "finished"


class Event(NamedTuple):
    """Something that happened: Unix seconds, the peer, and the rest of a sentence about it."""

    time: float
    peer: int
    text: str


class FederationLog:
    """What is known of a federation, by peer and round. `version` changes with what is added."""

    def __init__(self, plan: Plan, name: str = "") -> None:
        self.plan = plan
        self.headline = headline_of(plan)
        self.name = name or plan.name
        self.version = 0
        self.events: deque[Event] = deque(maxlen=EVENTS)
        self.trouble = ""
        """Why nothing is heard at the moment, empty if something is."""
        self._metrics: dict[int, dict[int, MetricRow]] = {}
        self._topology: dict[int, dict[int, TopologyRow]] = {}
        self._last: dict[int, MetricRow] = {}
        self._count = 0
        self._presence: dict[int, Presence] = {}
        self._left_out: dict[int, frozenset[int]] = {}

    def add(self, metric: MetricRow, topology: TopologyRow | None = None) -> None:
        """Take in the rows of a peer's round; what is not of this plan is left out."""
        i, t = metric.index, metric.t
        if i >= self.plan.n or not 0 < t <= self.plan.rounds:
            return
        if topology is not None and not self._has({*topology.bag, *topology.neighbours}):
            topology = None
        known = self._metrics.setdefault(t, {})
        if topology is not None:
            own = self._topology.setdefault(t, {})
            if i not in own:
                self._tell_of_bag(metric, topology)
            own[i] = topology
        if i not in known:
            self._tell_of_round(metric)
            self._count += 1
        known[i] = metric
        if i not in self._last or t >= self._last[i].t:
            self._last[i] = metric
            if t >= self.plan.rounds:
                self.see(i, Presence.FINISHED)
        self.version += 1
        if self._count > KEPT:
            self._thin()

    def _thin(self) -> None:
        """Forget every second round but those of the last quarter."""
        rounds = self.rounds
        for t in rounds[1 : 3 * len(rounds) // 4 : 2]:
            self._count -= len(self._metrics.pop(t))
            self._topology.pop(t, None)

    def see(self, index: int, presence: Presence, when: float | None = None) -> None:
        """Take in what is believed of a peer."""
        before = self.presence(index)
        if presence is before or not 0 <= index < self.plan.n:
            return
        self._presence[index] = presence
        self.version += 1
        if text := _CHANGES.get((before, presence)) or _CHANGES.get((None, presence)):
            self._tell(when or time.time(), index, text)

    def see_left_out(self, index: int, left_out: Iterable[int]) -> None:
        """Take in whom a peer leaves out of exchanges, because of offences."""
        now, before = frozenset(left_out), self._left_out.get(index, frozenset())
        self._left_out[index] = now
        for other in sorted(now - before):
            self._tell(time.time(), index, f"leaves peer {other} out, because of offences")

    @property
    def peers(self) -> range:
        """The indices of all peers of the plan."""
        return range(self.plan.n)

    @property
    def rounds(self) -> list[int]:
        """The rounds of which there are rows, in order; of long runs not all."""
        return sorted(self._metrics)

    def presence(self, index: int) -> Presence:
        """Return what is believed of a peer."""
        return self._presence.get(index, Presence.WAITED)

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
        found: dict[int, TopologyRow] = {}
        for _, own in sorted(self._topology.items()):
            found |= own
        return found

    def verdict_of(self, index: int) -> PeerVerdict | None:
        """Return a peer's verdict; None if its last row has none, or is an attacker's."""
        row = self._last.get(index)
        return None if row is None else verdict_in(self.plan, row, self.topology(row.t).get(index))

    def verdicts(self) -> list[PeerVerdict]:
        """Return the verdicts that there are, by index."""
        return [told for told in map(self.verdict_of, self.peers) if told is not None]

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

    def curve(self, name: str) -> dict[int, tuple[float, float]]:
        """Return by round the mean and the worst of a figure over the peers that have it."""
        found = {}
        worst = max if name == "score" and not self.headline.maximise else min
        for t in self.rounds:
            if values := self.values(t, name).values():
                found[t] = (fmean(values), worst(values))
        return found

    def summary(self) -> dict[str, Any]:
        """Return how the federation is now, JSON-able: see `peer status --json`."""
        rows = list(self._last.values())
        accuracy = [row.accuracy for row in rows if row.accuracy is not None]
        counts = {str(state): 0 for state in Presence}
        for index in self.peers:
            counts[str(self.presence(index))] += 1
        return {
            "name": self.name,
            "method": self.plan.method,
            "n": self.plan.n,
            "rounds": self.plan.rounds,
            "round": min((row.t for row in rows), default=0),
            "states": counts,
            "accuracy_mean": fmean(accuracy) if accuracy else None,
            "accuracy_worst": min(accuracy, default=None),
            **self.headline.summary(map(self.headline.of, rows)),
            "wire_sent": sum(row.wire_sent for row in rows),
            "wire_received": sum(row.wire_received for row in rows),
            **count_verdicts(told.verdict for told in self.verdicts()),
            "peers": [self.peer_summary(index) for index in self.peers],
        }

    def peer_summary(self, index: int) -> dict[str, Any]:
        """Return how a peer is now, JSON-able."""
        row = self._last.get(index)
        told: dict[str, Any] = {"index": index, "state": str(self.presence(index))}
        told["wrong"] = self.wrong(index)
        if self.plan.partition.names:
            told["site"] = self.plan.name_of(index)
        if row is not None:
            names = ("t", "cluster", "accuracy", "loss", "precision", "recall", "bag_size")
            told |= {name: getattr(row, name) for name in names}
            told |= {"wire_sent": row.wire_sent, "wire_received": row.wire_received}
            told["score"] = self.headline.of(row)
            if (balanced := balanced_beside(self.plan, row)) is not None:
                told["balanced_accuracy"] = balanced
        if (verdict := self.verdict_of(index)) is not None:
            told["verdict"] = verdict.to_json()
        return told

    def wrong(self, index: int) -> str:
        """Return what is wrong with a peer, empty if nothing is known to be."""
        presence, row = self.presence(index), self._last.get(index)
        if presence in (Presence.DEAD, Presence.SUSPECT):
            return str(presence)
        if presence is Presence.LEFT and (row is None or row.t < self.plan.rounds):
            return "left before its last round"
        if row is None:
            return "" if presence is Presence.ALIVE else str(Presence.WAITED)
        front = max(own.t for own in self._last.values())
        if presence is Presence.ALIVE and front - row.t > max(5, self.plan.network.history):
            return f"{front - row.t} rounds behind"
        return "its training diverged" if row.diverged else ""

    def _has(self, indices: set[int]) -> bool:
        return not indices or (min(indices) >= 0 and max(indices) < self.plan.n)

    def _tell(self, when: float, index: int, text: str) -> None:
        # A peer's clock may say anything, and so may a row.
        sane = abs(when - time.time()) < _YEARS
        self.events.append(Event(when if sane else time.time(), index, text))
        self.version += 1

    def _tell_of_round(self, row: MetricRow) -> None:
        when = row.time or time.time()
        before = self._last.get(row.index)
        if before is not None and row.t > before.t + 1:
            self._tell(when, row.index, f"caught up from round {before.t} to round {row.t}")
        if row.diverged:
            self._tell(when, row.index, f"its training diverged in round {row.t}")
        if refused := row.notes.get("refused"):
            self._tell(when, row.index, f"refused the models of peers {_listed(refused)}")

    def _tell_of_bag(self, row: MetricRow, topology: TopologyRow) -> None:
        before = self._topology.get(row.t - 1, {}).get(row.index)
        if before is None or before.bag == topology.bag:
            return
        joined = sorted({*topology.bag} - {*before.bag})
        left = sorted({*before.bag} - {*topology.bag})
        parts = [f"{word} {_listed(who)}" for word, who in (("+", joined), ("-", left)) if who]
        if row.notes.get("naem"):
            self._tell(
                row.time or time.time(), row.index, f"NAEM changes its bag: {' '.join(parts)}"
            )


def _listed(indices: object) -> str:
    found = [str(index) for index in indices] if isinstance(indices, list) else [str(indices)]
    return ", ".join(found[:8]) + (f" and {len(found) - 8} more" if len(found) > 8 else "")


_CHANGES: dict[tuple[Presence | None, Presence], str] = {
    (Presence.WAITED, Presence.ALIVE): "is here",
    (Presence.DEAD, Presence.ALIVE): "is back",
    (Presence.LEFT, Presence.ALIVE): "is back",
    (Presence.DEAD, Presence.SUSPECT): "may be back",
    (None, Presence.SUSPECT): "does not answer",
    (None, Presence.DEAD): "is dead",
    (None, Presence.LEFT): "has left",
    (None, Presence.FINISHED): "has finished",
}
