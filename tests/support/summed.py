"""Sites with a rule of thresholds, and sessions of masked sums that run in memory."""

import numpy as np
import pandas as pd

from peer.masking.session import Post, Read, Session
from peer.plan import Plan
from peer.rounds.program import resume
from peer.tables.common.rows import FOLDS, Site


def rule(x):
    return 2.0 * ((x[:, 0] > 0.3) & (x[:, 1] < 0)) + 0.5 * x[:, 2] - 0.4


def site(member, rows=60, classes=1, shift=0.0):
    """Return a site whose label is `rule` plus `shift` and noise; classes are ranges of it."""
    rng = np.random.default_rng(member)
    x = rng.normal(size=(rows, 4)).astype(np.float32)
    y = (rule(x) + shift + 0.1 * rng.normal(size=rows)).astype(np.float32)
    y = y if classes == 1 else np.digitize(y, [0.5, -0.4][: classes - 1])
    return Site(member, x, y, np.arange(rows) % FOLDS, np.ones(rows), classes)


def frame(member, rows=100, classes=1):
    own = site(member, rows, classes)
    y = own.y if classes == 1 else np.array([*"pqr"])[own.y]
    return pd.DataFrame(own.x, columns=[*"abcd"]).assign(y=y)


def summed_plan(**keys):
    quick = {
        "n": 3, "rounds": 4, "method": "auto", "data": "own", "table": {"label": "y"},
        "task": {"kind": "regression"}, "training": {"steps": 2, "batch": 16},
        "final": {"sums": True}, "network": {"linger": 20, "request_timeout": 30},
    }  # fmt: skip
    return Plan.model_validate(quick | keys)


class Room:
    """Members whose programs `begin(member, members, serial)` makes, and what they post.

    `fault(member, request)` may kill or stall members, or return another request in its place.
    `told(reader, poster, topic, content)` returns what a reader gets; None is a refusal.
    """

    def __init__(self, count, begin, fault=lambda _, request: request, told=lambda *read: read[3]):
        self.begin, self.fault, self.told = begin, fault, told
        self.alive, self.stalled = set(range(count)), set()
        self.steps, self.requests, self.keys, self.boards = {}, {}, {}, {}
        self.results, self.posted, self.blamed = {}, [], []
        self.now, self.asked = 0, {}
        for member in range(count):
            self.start(member)

    def start(self, member):
        """Start a member, or restart it with nothing in its memory."""
        self.alive.add(member)
        session = Session(member, _Company(self, member), 1)
        self.steps[member] = session.run(lambda *given: self.begin(member, *given))
        self.requests[member], self.keys[member], self.boards[member] = None, "", {}

    def run(self):
        """Return each living member's result. Time passes only while nobody can go on."""
        while active := sorted(self.alive - self.stalled - {*self.results}):
            if not [member for member in active if self._move(member)]:
                self.now += 1
        return self.results

    def _move(self, member):
        request, answer = self.requests[member], None
        if member not in self.alive - self.stalled:
            return True
        if isinstance(request, Read):
            answer = self._read(member, request)
            if None in answer.values() and self.now < self.asked[member] + request.turns:
                return False
        steps = self.steps[member]
        request = resume(steps, answer)
        if not isinstance(request, Post | Read):
            self.results[member], self.keys[member] = request, ""
            self.boards[member].pop("offer", None)
            return True
        request = self.fault(member, request)
        if steps is self.steps[member] and member in self.alive - self.stalled:
            self.requests[member], self.asked[member] = request, self.now
            if isinstance(request, Post):
                self.keys[member] = request.key
                self.boards[member] |= request.contents
                self.posted += [(member, *item) for item in request.contents.items()]
        return True

    def _read(self, reader, read):
        found = {}
        for j, topic in read.topics.items():
            kind, *words = topic.split()
            if j not in self.alive:
                continue
            if (content := self.boards[j].get(topic)) is not None:
                if (content := self.told(reader, j, topic, content)) is not None:
                    found[j] = content
            elif j not in self.results and (kind in ("offer", "list") or words[0] == self.keys[j]):
                found[j] = None
        return found


class _Company:
    def __init__(self, room, member):
        self.room, self.member = room, member

    def present(self):
        return sorted(self.room.alive - {self.member})

    def signed(self, offer):
        return offer

    def are_genuine(self, offers):
        return True

    def blame(self, member, mistake):
        self.room.blamed.append((member, mistake))
