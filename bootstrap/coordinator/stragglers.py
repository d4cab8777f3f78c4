"""How the coordinator of a paced plan goes on without slow peers, and takes them back.

An exchange ends once most peers are ready and the rest have had the time that `peer.rounds.waiting`
gives them. They are then overdue, and nobody waits for them until they train fast enough again.
An overdue peer that has no cluster yet finds it at its own speed: that answer does not grow old,
so it counts in whichever round comes next.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from bootstrap.coordinator.decisions import Decisions, OpenExchange
from bootstrap.methods.exchanges import Exchange
from peer.network.wire.fields import Task, Work
from peer.rounds import waiting

FIRST_PATIENCE = 45.0
"""[choice] The least seconds for which round 1 waits for its first answer."""


class Stragglers:
    """Times the exchanges of `decisions`. It is given the time, and does nothing without a pace.

    `hangs` tells whether the peer of an index has said that its training seems to hang.

    Attributes:
        late: collects the late answers that tell a peer's cluster.
    """

    def __init__(self, decisions: Decisions, hangs: Callable[[int], bool]) -> None:
        self._hangs = hangs
        self._decisions = decisions
        self._plan = decisions.plan
        self.late = OpenExchange(Exchange(Work.TRAIN, {}), math.inf)
        self._opened_at = 0.0
        self._deadline = math.inf
        self._is_hurried = False
        self._has_given_up = False
        self._training_took = 0.0  # most peers, the last time
        self._given: dict[int, tuple[Task, float]] = {}
        self._placing: dict[int, Task] = {}

    def open(self, opened: OpenExchange, now: float, *, is_hurried: bool) -> None:
        """Begin to time an exchange, and give it the late answers that it asks for."""
        self._opened_at = now
        self._deadline = math.inf
        self._is_hurried = is_hurried
        for index in self.late.answers.keys() & opened.exchange.tasks.keys():
            answer = self.late.answers.pop(index)
            done = self._placing.pop(index, None)
            asked = opened.exchange.tasks[index]
            is_same = done is not None and (done.work, done.model) == (asked.work, asked.model)
            if is_same and self._decisions.is_left_unplaced(index):
                opened.answers[index] = answer

    def postpone(self, opened: OpenExchange, seconds: float) -> None:
        """Let so many seconds of an exchange not count, because a model was under way."""
        opened.deadline += seconds
        self._opened_at += seconds
        self._deadline += seconds

    def have_had_their_time(self, opened: OpenExchange, now: float) -> bool:
        """Tell whether an exchange goes on without the peers that have not answered."""
        if not self._plan.pace:
            return False
        waited_for = self._decisions.waited_for
        punctual = self._punctual()
        if not waiting.can_go_on(self._plan, len(punctual - waited_for), len(punctual)):
            return False
        asked = opened.exchange.tasks.keys()
        only_places = not any(map(self._decisions.is_placed, asked))
        quorum = max(1, self._plan.central.quorum * len(asked & punctual))
        if not only_places and len(opened.answers) < quorum:
            return self._gives_up_first_round(opened, now)
        if self._deadline == math.inf:
            took = now - self._opened_at
            if only_places:  # the peers that are ready have had nothing to do
                took = max(took, self._training_took)
            elif opened.exchange.work is Work.TRAIN:
                self._training_took = took
            self._deadline = self._opened_at + self._allowed(took)
        is_arriving = not waited_for.isdisjoint(opened.collecting)
        is_in_vain = now >= self._deadline or all(map(self._hangs, waited_for))
        return is_in_vain and not is_arriving

    def _gives_up_first_round(self, opened: OpenExchange, now: float) -> bool:
        """Tell whether round 1 begins anew: none of the first peers answers, and enough others
        have come since. That happens only once, because all may be as slow."""
        if self._has_given_up or self._decisions.finished or opened.answers or opened.collecting:
            return False
        self._has_given_up = now >= self._opened_at + max(self._plan.pace, FIRST_PATIENCE)
        return self._has_given_up

    def task_of(self, index: int) -> Task | None:
        """Return what a peer is to do now."""
        decisions = self._decisions
        if not decisions.is_left_unplaced(index) or decisions.finished >= self._plan.last:
            return decisions.task_of(index)
        if self._has_answered_late(index):
            return None
        method = decisions.method
        assert method is not None
        node = method.places.get(index)
        if node is None and self._plan.c == 1:
            return decisions.task_of(index)
        return Task(
            work=Work.CHOOSE if node is None else Work.TRAIN,
            round=decisions.finished + 1,
            version=decisions.version,
            model=node,
            draw=method.draw,
        )

    def give(self, index: int, task: Task | None, now: float) -> None:
        """Note that a peer is sent a task."""
        if task is None or not self._plan.pace:
            return
        self._given[index] = task, now
        if task.work in (Work.TRAIN, Work.CHOOSE) and not self._decisions.is_placed(index):
            self._placing[index] = task

    def hear(self, index: int, done: Task | None, now: float) -> None:
        """Wait for a peer again if it has trained fast enough. It could hardly prove that by an
        answer in time, since an exchange ends as soon as the others have answered."""
        task, given_at = self._given.pop(index, (None, now))
        has_trained = task is not None and task == done and task.work is Work.TRAIN
        if has_trained and now - given_at <= self._allowed(self._training_took):
            self._decisions.wait_again_for(index)

    def expects(self, index: int, done: Task) -> bool:
        """Tell whether the answer to a task belongs into `late`."""
        is_placing = self._placing.get(index) == done and self._decisions.is_left_unplaced(index)
        return is_placing and not self._has_answered_late(index)

    def _has_answered_late(self, index: int) -> bool:
        return index in self.late.answers or index in self.late.collecting

    def _allowed(self, others_took: float) -> float:
        return others_took + waiting.patience(self._plan, others_took, is_hurried=self._is_hurried)

    def _punctual(self) -> set[int]:
        return {index for index in self._decisions.present if not self._decisions.is_overdue(index)}
