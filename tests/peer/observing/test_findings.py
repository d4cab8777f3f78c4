"""The rule that says when learning is stuck, its words, and what of a condition may leave."""

import time

import pytest

from bootstrap.registry.conditions import Conditions
from bootstrap.registry.device_log import DeviceLog
from peer.base.condition import Cause, Condition, HeldFit
from peer.errors import RefusedError
from peer.metrics.rows import MetricRow
from peer.network.transport.router import Router
from peer.network.wire.coding import decode, encode
from peer.network.wire.conditions import ToldCondition, ToldFit, ToldNotice
from peer.network.wire.devices import DeviceReport
from peer.network.wire.messages import TellCondition
from peer.network.wire.stuck import stuck_causes
from peer.observing.findings import WORDS
from peer.observing.presence import Presence
from peer.observing.stored import log_of
from peer.plan import Plan
from tests.support.simulator.status import said_of

MODELS = Plan.model_validate({"data": "own", "method": "auto", "rounds": "open", "pace": "10m"})
SUMS = MODELS.model_copy(update={"share": "sums"})
NOISE = SUMS.model_copy(update={"epsilon": 4.0})
WELL = ToldCondition()
HARMLESS = {
    Cause.OTHER_PROTOCOL,
    Cause.BYTES_SPENT,
    Cause.AWAITS_THREE,
    Cause.AWAITS_CONTRIBUTORS,
    Cause.RACING,
    Cause.STANDS_IN,
    Cause.MISSED_ROUNDS,
    Cause.FITTING,
    Cause.LAGS,
    Cause.AWAITS_PEERS,
    Cause.PASSES_OVER,
    Cause.CLASSES_LEFT_OUT,
    Cause.COLUMNS_LEFT_OUT,
    Cause.COLUMNS_LACKING,
    Cause.KEPT_MODEL,
    Cause.STEP_FAILS,
    Cause.NO_EVALUATION,
    Cause.NO_MODEL_ALONE,
}


def noting(cause, age=1000, **fields):
    return ToldCondition(notices=[ToldNotice(cause=cause, since=time.time() - age, **fields)])


def federation(*conditions, plan=MODELS, t=50):
    reports = [
        DeviceReport(index=index, name="abcde"[index], state="alive", round=t, condition=told)
        for index, told in enumerate(conditions)
    ]
    return log_of(plan, reports)


@pytest.mark.parametrize("cause", Cause)
def test_every_cause_is_said_and_only_some_are_faults(cause):
    said = said_of(federation(noting(cause, names=["x"]), WELL, WELL))
    assert said.code == (cause not in HARMLESS)
    assert said.summary["healthy"] is (cause in HARMLESS)
    assert f"a: {WORDS[cause].partition('{')[0]}" in said.text


def test_a_wait_is_a_fault_only_when_it_lasts_and_could_be_over():
    assert federation(noting(Cause.AWAITS_START), t=0).is_healthy
    assert federation(noting(Cause.AWAITS_START, 5), WELL).is_healthy
    assert federation(noting(Cause.FIT_FAILED, 100), WELL).is_healthy
    assert not federation(noting(Cause.AWAITS_THREE), WELL, plan=NOISE).is_healthy
    assert federation(noting("of-a-later-release"), WELL).is_healthy


@pytest.mark.parametrize(("attempt", "stuck"), [(20, []), (400, [Cause.FIT_FAILED])])
def test_a_long_second_attempt_is_no_failing_fit(attempt, stuck):
    failed = ToldNotice(cause=Cause.FIT_FAILED, since=0)
    told = ToldCondition(notices=[failed, ToldNotice(cause=Cause.FITTING, since=attempt)])
    assert stuck_causes(MODELS, told, 1000, has_begun=True) == stuck


def test_devices_of_another_protocol_are_not_said_to_be_down():
    reports = [
        DeviceReport(index=index, name=name, state="dead", round=50, protocol=2)
        for index, name in enumerate("ab")
    ]
    assert "paused: no device of this protocol is running" in said_of(log_of(MODELS, reports)).text


def test_the_last_member_is_paused_even_if_it_tells_nothing():
    said = said_of(federation(None))
    assert said.code == 1
    assert "needs 2 running devices, and has 1; more must join" in said.text


@pytest.mark.parametrize(
    ("holders", "advice"), [(2, "3 members must have it"), (3, "bootstrap change would bring")]
)
def test_a_change_is_advised_only_if_it_would_bring_the_column(holders, advice):
    told = [noting(Cause.COLUMNS_LEFT_OUT, names=[name]) for name in ("Age", "age", "AGE")]
    said = said_of(federation(*told[:holders], *[WELL] * (4 - holders)))
    assert f"the column Age is left out; {advice}" in said.text


def test_names_stay_text():
    told = noting(Cause.CLASSES_LEFT_OUT, names=["[red]{x}\x1b[2J"])
    assert "[red]{x}?[2J" in said_of(federation(told, WELL)).text


def test_a_device_with_older_models_or_none_is_named():
    old = ToldCondition(fit=ToldFit(serial=1, members=(0, 1, 2)))
    new = ToldCondition(fit=ToldFit(serial=2, members=(1, 2, 3)))
    text = said_of(federation(old, new, new, new, WELL)).text
    assert "The common models hold the rows of b, c, d; they were fitted without a, e" in text
    assert "The common models at a hold the rows of a, b, c" in text
    assert "no common models at e" in text


@pytest.mark.parametrize(("plan", "wrong"), [(SUMS, "9 rounds behind"), (NOISE, "")])
def test_rounds_without_an_exchange_need_not_agree(plan, wrong):
    log = federation(WELL, WELL, WELL, plan=plan, t=1)
    log.add(MetricRow(t=1, index=0))
    log.add(MetricRow(t=10, index=1))
    assert log.wrong(0) == wrong


def test_no_text_leaves_and_under_noise_nothing_of_classes_or_columns():
    condition = Condition()
    condition.note(Cause.CLASSES_LEFT_OUT, "secret", names=("rare",))
    condition.note(Cause.COLUMNS_LEFT_OUT, "secret")
    condition.note(Cause.TABLE_REFUSED, "secret", names=("secret",))
    told = ToldCondition.of(condition)
    assert "secret" not in told.for_others(SUMS).model_dump_json()
    assert [notice.names for notice in told.for_others(SUMS).notices] == [("rare",), ()]
    assert [notice.cause for notice in told.for_others(NOISE).notices] == [Cause.TABLE_REFUSED]


@pytest.mark.parametrize("letter", ['"', "\U0001f600"])
def test_the_largest_condition_fits_a_message(letter):
    everybody = tuple(range(2000))
    condition = Condition(fit=HeldFit(1, everybody, 0.0))
    for cause in Cause:
        condition.note(cause, "", names=(letter * 500,) * 500)
    condition.note(Cause.AWAITS_CONTRIBUTORS, "", members=everybody)
    text = ToldCondition.of(condition).for_others(MODELS).model_dump_json()
    assert decode(encode(TellCondition(condition=text, time=0.0))).condition == text


async def test_a_node_mends_a_wrong_clock_and_refuses_what_it_cannot_use():
    member = "a" * 32
    router = Router()
    devices = DeviceLog(MODELS, None)
    Conditions(devices, {member: 0}.get).serve(router)
    text = '{"is_outside": true, "notices": [{"cause": "table-absent", "since": 100}]}'
    await router.answer(TellCondition(sender=member, condition=text, time=700.0))
    for sender, bad in (("b" * 32, "{}"), (member, "["), (member, text.replace("100", "NaN"))):
        with pytest.raises(RefusedError):
            await router.answer(TellCondition(sender=sender, condition=bad, time=0.0))
    (report,) = devices.reports()
    assert report.condition.notices[0].since == pytest.approx(report.heard - 600, abs=60)


def test_a_silent_device_is_not_said_to_run_and_its_class_stays_left_out():
    log = federation(noting(Cause.CLASSES_LEFT_OUT, names=["rare"]), WELL)
    log.see(0, Presence.SUSPECT)
    log.see(1, Presence.LEFT)
    text = said_of(log).text
    assert "needs 2 running devices, and has at most 1" in text
    assert "a: the samples of the class rare are left out" in text


@pytest.mark.parametrize(("absent", "is_awaited"), [(0, True), (3, False)])
def test_the_next_fit_may_wait_only_for_a_member_of_the_last(absent, is_awaited):
    log = federation(*[ToldCondition(fit=ToldFit(serial=1, members=(0, 1, 2)))] * 4)
    log.see(absent, Presence.LEFT)
    assert ("may have to wait" in said_of(log).text) == is_awaited
