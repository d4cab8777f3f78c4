"""Plans without n or without an end, and how a plan is continued."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.errors import UserError
from peer.learning.fading import faded
from peer.learning.training.schedule import learning_rate, validation
from peer.plan import Plan
from peer.plan.history import continued
from peer.plan.periods import ENDLESS, Periods


def plan(text=""):
    return Plan.from_toml(f'data = "own"\nmethod = "auto"\n{text}')


@given(st.integers(1, 20), st.integers(1, 9), st.integers(0, 30))
def test_periods_end_at_the_first_then_at_intervals_and_at_the_last(first, every, more):
    periods, rounds = Periods(first, every, first + more), range(1, first + more + 1)
    ends = sorted({*range(first, first + more, every), first + more})
    assert [t for t in rounds if periods.ends(t)] == ends
    assert all(periods.end_of(t) == min(end for end in ends if end >= t) for t in rounds)
    assert [t for t in rounds if periods.merges(t, 1)] == ends


def test_the_end_the_pace_and_the_names_change_no_digest():
    endless = plan('rounds = "open"\npace = "10 min"\nrenew = 6\ndevices = ["north"]')
    assert (endless.rounds, endless.last, endless.pace, endless.rolls) == (40, ENDLESS, 600, True)
    assert endless.digest == plan().digest != plan("rounds = 41").digest
    assert Plan.from_toml(endless.to_toml()) == endless
    assert "until" not in plan().to_toml()


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("n = 1", "n: Input should be greater than or equal to 2"),
        ('pace = "soon"', "pace: write a number with s, m, h or d"),
        ("until = 39", "until = 39 is less than rounds = 40"),
        ('rounds = "open"\n[privacy]\nnoise = 1.0', "needs a number of rounds"),
        ('[partition]\nkind = "rotation"', "n is missing"),
    ],
)
def test_contradictions_are_refused(text, cause):
    with pytest.raises(UserError, match=cause):
        plan(text)


@pytest.mark.parametrize("text", ['data = "digits"', 'data = "own"\nmethod = "dpsgd"'])
def test_what_is_drawn_for_n_peers_needs_n(text):
    with pytest.raises(UserError, match="n is missing"):
        Plan.from_toml(text)


@pytest.mark.parametrize(
    ("before", "wanted", "t", "last", "rolls"),
    [
        ("rounds = 3", "rounds = 10", 3, 10, False),
        ("rounds = 3", 'rounds = "open"', 2, ENDLESS, True),
        ("rounds = 3\nuntil = 10", "rounds = 10", 10, 10, False),
        ("rounds = 3\nuntil = 10", "rounds = 5", 10, 10, False),
        ("rounds = 3\nuntil = 10", "rounds = 5", 7, 8, False),
        ('rounds = "open"', "rounds = 1", 500, 501, True),
        ('rounds = "open"', "rounds = 1", 5, 40, True),
        ('rounds = "open"', "rounds = 600", 500, 600, True),
    ],
)
def test_a_plan_goes_on_with_its_digest(before, wanted, t, last, rolls):
    found = continued(plan(wanted), plan(before), t)
    assert (found.digest, found.last, found.rolls) == (plan(before).digest, last, rolls)
    stored = Plan.from_toml(found.to_toml())
    assert continued(plan(wanted), stored, t) == continued(stored, stored, t) == found


@pytest.mark.parametrize("wanted", ["rounds = 2", "rounds = 10\nseed = 1"])
def test_another_plan_is_no_continuation(wanted):
    assert continued(plan(wanted), plan("rounds = 3"), 3) == plan(wanted)


def test_any_t_rolling_rounds_learn_as_much_as_the_first():
    rolling = plan('rounds = "open"\n[training]\nlr_decay = 0.9')
    first = sum(learning_rate(rolling, t) for t in range(1, 41))
    assert sum(learning_rate(rolling, t) for t in range(5001, 5041)) == pytest.approx(first)


def test_only_rolling_rounds_fade_and_only_trained_values():
    model, initial = np.full(3, 41, np.float32), np.ones(3, np.float32)
    assert faded(plan('rounds = "open"'), 41, model, initial, 2).tolist() == [40, 40, 41]
    assert faded(plan('rounds = "open"'), 40, model, initial, 2) is model
    assert faded(plan("until = 80"), 41, model, initial, 2) is model


def test_new_rows_leave_the_validation_rows_of_a_rolling_plan_nearly_as_they_are():
    before, after = (set(validation(plan('rounds = "open"'), 0, m)) for m in (1000, 1100))
    assert len(before - after) <= 10
