"""The coordinator's decisions: exact times by hand, and what holds in any order of events."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from bootstrap.coordinator.decisions import Client, Decisions, OpenExchange
from bootstrap.methods.exchanges import Answers, Exchange, Exchanges, Round, advance, new_method
from peer.network.wire.fields import Task, Work
from peer.plan import Plan

TIMEOUT = 60.0
VECTOR = np.ones(3, dtype=np.float32)


def make_plan(**changes: Any) -> Plan:
    """Return a plan of four peers, half of whom are a quorum."""
    table: dict[str, Any] = {
        "n": 4,
        "rounds": 2,
        "method": "fedavg",
        "central": {"quorum": 0.5},
        "network": {"round_timeout": TIMEOUT},
    }
    return Plan.model_validate(table | changes)


class Driver:
    """Drives decisions as a node does whose peers answer when the test says so."""

    def __init__(self, plan: Plan) -> None:
        self.decisions = Decisions(plan)
        self.decisions.method = new_method(plan, 3, 3)
        self.decisions.publish()
        self.exchanges: Round | Exchanges | None = None
        self.finished: list[int] = []

    def reports(self, index: int, finished: int = 0, peer: str | None = None) -> None:
        self.decisions.report(index, Client(peer or str(index), 10, finished))
        self.decisions.arrive(index)

    def begin(self, now: float) -> None:
        self.exchanges = self.decisions.begin_round()
        self.advance(None, now)

    def advance(self, answers: Answers | None, now: float) -> None:
        assert self.exchanges is not None
        exchange, outcome = advance(self.exchanges, answers)
        self.decisions.publish()
        if exchange is not None:
            self.decisions.open(exchange, now)
            return
        self.exchanges = None
        if outcome is not None:
            closing = self.decisions.finish(outcome, now)
            self.decisions.tell(closing)
            self.finished.append(closing.t)

    def answers(self, *indices: int) -> None:
        assert self.decisions.opened is not None
        for index in indices:
            self.decisions.answer(self.decisions.opened, index, VECTOR)

    def close(self, now: float) -> list[int]:
        answers, late = self.decisions.close()
        self.advance(answers, now)
        return late


def begun(there: Sequence[int] = range(4), **changes: Any) -> Driver:
    driver = Driver(make_plan(**changes))
    for index in there:
        driver.reports(index)
    driver.begin(0.0)
    return driver


def works(driver: Driver) -> dict[int, Work | None]:
    tasks = {i: driver.decisions.task_of(i) for i in sorted(driver.decisions.clients)}
    return {i: None if task is None else task.work for i, task in tasks.items()}


def test_a_round_is_over_when_all_have_answered() -> None:
    driver = begun()
    assert driver.decisions.waited_for == {0, 1, 2, 3}
    driver.answers(0, 1, 2)
    assert not driver.decisions.exchange_is_over(TIMEOUT - 0.1)
    driver.answers(3)
    assert driver.decisions.exchange_is_over(0.0)
    assert driver.close(0.0) == []
    assert driver.finished == [1]
    assert works(driver) == dict.fromkeys(range(4), Work.CLOSE)


def test_at_its_deadline_a_quorum_is_enough_and_the_others_are_overdue() -> None:
    driver = begun()
    driver.answers(2)
    assert not driver.decisions.exchange_is_over(TIMEOUT)
    driver.answers(0)
    assert not driver.decisions.exchange_is_over(TIMEOUT - 0.001)
    assert driver.decisions.exchange_is_over(TIMEOUT)
    assert driver.close(TIMEOUT) == [1, 3]
    for index in range(4):
        driver.reports(index, finished=1)
    driver.begin(TIMEOUT)
    assert works(driver) == dict.fromkeys(range(4), Work.TRAIN)
    assert driver.decisions.waited_for == {0, 2}
    driver.answers(1)
    assert not driver.decisions.is_overdue(1)
    assert driver.decisions.is_overdue(3)


def test_the_dead_are_not_waited_for_and_an_empty_round_waits_for_the_living() -> None:
    driver = begun()
    for index in (0, 1, 2):
        driver.decisions.depart(index)
    assert not driver.decisions.exchange_is_over(
        1000 * TIMEOUT
    )  # nobody has answered; peer 3 is there
    driver.decisions.depart(3)
    assert driver.decisions.exchange_is_over(0.0)
    driver.close(0.0)
    assert driver.finished == []


def test_who_returns_under_an_index_of_another_is_asked_nothing_in_a_round_that_runs() -> None:
    driver = begun()
    driver.reports(1, peer="another")
    assert works(driver)[1] is None
    assert 1 not in driver.decisions.waited_for
    driver.answers(0, 2, 3)
    driver.close(0.0)
    assert works(driver)[1] is None  # it has no part in the closing of a round it was not in
    driver.begin(0.0)
    assert works(driver)[1] is Work.TRAIN
    assert driver.decisions.owners[1] == "another"


def test_the_barred_are_neither_asked_nor_waited_for() -> None:
    barred: set[int] = set()
    driver = begun()
    driver.decisions._is_barred = barred.__contains__
    barred.add(2)
    driver.decisions.set_present({0, 1, 3})
    assert works(driver)[2] is None
    assert driver.decisions.waited_for == {0, 1, 3}


def test_after_the_last_round_newcomers_get_the_model_and_the_rest_is_as_it_was() -> None:
    driver = begun(there=(0, 1, 2), rounds=1)
    driver.answers(0, 1, 2)
    driver.close(5.0)
    decisions = driver.decisions
    assert not decisions.last_round_is_closed(5.0 + TIMEOUT - 0.1)
    assert decisions.last_round_is_closed(5.0 + TIMEOUT)
    for index in (0, 1, 2):
        driver.reports(index, finished=1)
    assert decisions.last_round_is_closed(5.0)
    assert decisions.newcomers() == []
    driver.reports(3)
    assert decisions.newcomers() == [3]
    driver.exchanges = decisions.receive([3])
    exchange, _ = advance(driver.exchanges, None)
    assert exchange is None  # of one model there is nothing to find out
    decisions.tell(decisions.finish(decisions.received([3]), 10.0))
    task = decisions.task_of(3)
    assert task == Task(work=Work.CLOSE, round=1, version=1, model=0, draw=0)
    assert decisions.task_of(0) is None
    assert decisions.newcomers() == []


def test_an_answer_to_an_exchange_that_is_over_changes_nothing_in_the_next() -> None:
    driver = begun()
    old = driver.decisions.opened
    assert isinstance(old, OpenExchange)
    driver.answers(0, 1)
    driver.close(TIMEOUT)
    for index in range(4):
        driver.reports(index, finished=1)
    driver.begin(TIMEOUT)
    driver.decisions.answer(old, 3, VECTOR)
    assert driver.decisions.opened is not None
    assert driver.decisions.opened.answers == {}
    assert not driver.decisions.is_overdue(3)  # it has delivered, late as it was
    assert driver.decisions.waited_for == {0, 1, 3}


@pytest.mark.parametrize("weighting", ["uniform", "samples"])
def test_weights_are_the_samples_that_were_reported(weighting: str) -> None:
    driver = begun(matching={"weighting": weighting})
    expected = dict.fromkeys(range(4), 10) if weighting == "samples" else None
    assert driver.decisions._weights() == expected


class AnyOrder(RuleBasedStateMachine):
    """Peers come, go, answer and are late in any order."""

    indices = st.integers(0, 3)

    @initialize()
    def start(self) -> None:
        self.driver = Driver(make_plan(rounds=50))
        self.now = 0.0
        self.answered: set[int] = set()
        self.exchange: Exchange | None = None

    @property
    def decisions(self) -> Decisions:
        return self.driver.decisions

    def opened(self) -> bool:
        return hasattr(self, "driver") and self.decisions.opened is not None

    @rule(index=indices, caught_up=st.booleans(), other=st.booleans())
    def report(self, index: int, caught_up: bool, other: bool) -> None:
        finished = self.decisions.finished if caught_up else 0
        self.driver.reports(index, finished, f"{index}b" if other else None)

    @rule(index=indices)
    def depart(self, index: int) -> None:
        self.decisions.depart(index)

    @rule(seconds=st.floats(0, 2 * TIMEOUT))
    def wait(self, seconds: float) -> None:
        self.now += seconds

    @precondition(lambda self: hasattr(self, "driver") and not self.opened())
    @rule()
    def begin(self) -> None:
        if self.decisions.present and self.decisions.finished < 50:
            self.driver.begin(self.now)
            self.answered = set()

    @precondition(lambda self: self.opened())
    @rule(index=indices)
    def answer(self, index: int) -> None:
        task = self.decisions.task_of(index) if index in self.decisions.clients else None
        if task is not None and task.work is Work.TRAIN:
            assert self.decisions.expects(index, task)
            self.driver.answers(index)
            self.answered.add(index)

    @precondition(lambda self: self.opened())
    @rule()
    def close(self) -> None:
        opened = self.decisions.opened
        assert opened is not None
        if not self.decisions.exchange_is_over(self.now):
            return
        waited = set(self.decisions.waited_for)
        if waited:
            assert self.now >= opened.deadline
            assert 2 * len(opened.answers) >= len(opened.exchange.tasks)
        assert set(self.driver.close(self.now)) == waited
        assert all(self.decisions.is_overdue(index) for index in waited)

    @invariant()
    def nobody_has_a_training_twice(self) -> None:
        if self.opened():
            for index in self.answered & self.decisions.clients.keys():
                task = self.decisions.task_of(index)
                assert task is None or task.work is Work.CLOSE

    @invariant()
    def only_those_who_are_there_and_in_time_are_waited_for(self) -> None:
        if hasattr(self, "driver"):
            waited = self.decisions.waited_for
            assert waited <= self.decisions.present
            assert not any(map(self.decisions.is_overdue, waited))
            assert self.opened() or not waited

    @invariant()
    def rounds_follow_each_other(self) -> None:
        if hasattr(self, "driver"):
            finished = self.driver.finished
            assert finished == list(range(1, len(finished) + 1))


AnyOrder.TestCase.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
test_any_order = AnyOrder.TestCase
