"""What a user's matcher gets from `BaseMatcher`."""

from __future__ import annotations

import numpy as np
import pytest

from peer.matching.abilities import needs_nobody, seeks_groups, takes_sums
from peer.matching.base import Evidence, MatcherSettings
from peer.matching.common import BaseMatcher, Round
from peer.matching.registry import create_matcher, method_names

SETTINGS = MatcherSettings(index=0, n=4, seed=0, l=2, k=1, t1=1, tau=1, clusters=(0, 0, 1, 1))


class Heard(BaseMatcher):
    def choose(self, now: Round) -> list[int]:
        if now.similarities:
            self._notes["heard_in"] = now.t
        return sorted(now.similarities)


def test_choose_is_all_that_must_be_written() -> None:
    matcher, rng = Heard(SETTINGS), np.random.default_rng(0)
    assert matcher.evidence is Evidence.NONE
    assert matcher.candidates(1, [1, 2], rng) == []
    assert matcher.settle(1, [1, 2], {2: 0.5}, rng) == [2]
    assert (matcher.bag, matcher.state()) == (frozenset(), {})
    matcher.restore({})
    with pytest.raises(ValueError, match=r"keys \(none\)"):
        matcher.restore({"neighbours": []})
    with pytest.raises(TypeError, match="choose"):
        BaseMatcher(SETTINGS)  # type: ignore[abstract]


def test_notes_are_of_one_round() -> None:
    matcher, rng = Heard(SETTINGS), np.random.default_rng(0)
    matcher.settle(1, [1, 2], {2: 0.5}, rng)
    first = matcher.notes
    matcher.settle(2, [1, 2], {}, rng)
    assert (first, matcher.notes) == ({"heard_in": 1}, {})


def test_no_method_inherits_what_rounds_tell_methods_apart_by() -> None:
    made = {name: create_matcher(name, SETTINGS) for name in method_names()}
    assert [name for name in made if needs_nobody(made[name])] == ["local"]
    assert [name for name in made if takes_sums(made[name])] == []
    assert [name for name in made if seeks_groups(made[name])] == ["auto"]
    weighing = [name for name in made if hasattr(made[name], "weigh")]
    assert weighing == ["auto", "dpfl", "fedfomo", "kith"]
    weighted = [name for name in made if hasattr(made[name], "weights")]
    assert weighted == ["dpsgd", "pfedgraph", "pfedgraph-panm"]
