"""A peer gets a member's w_0 in every bit, if and only if its own is within the tolerance."""

from dataclasses import replace

import numpy as np
import pytest

from peer.learning.last_digits import TOLERANCE, InitialModel
from peer.learning.learner import Entry, Manifest


def model_of(vector, frozen=(), frozen_digest="", name="weight"):
    manifest = Manifest((Entry(name, (len(vector),)),), frozen_digest=frozen_digest)
    return InitialModel(manifest, np.float32(vector), {}, np.array(frozen, np.float32))


@pytest.mark.parametrize("seed", range(5))
def test_weights_within_the_tolerance_become_the_members(seed):
    rng = np.random.default_rng(seed)
    weights = rng.normal(size=5000) * 10.0 ** rng.integers(-12, 2, 5000)
    special = [0.0, -0.0, np.inf, -np.inf, np.nan, 3e38]
    member = model_of([*weights, *special])
    own = model_of([*weights + rng.uniform(-0.9, 0.9, 5000) * TOLERANCE, *special])
    taken = own.with_last_digits(member.last_digits())
    assert taken.vector.tobytes() == member.vector.tobytes()
    assert taken.digest() == member.digest() != own.digest()


def test_another_module_gets_nothing():
    member = model_of([0.1, 0.2])
    others = [
        model_of([0.1, 0.2 + 1.1 * TOLERANCE]),
        model_of([0.1]),
        model_of([0.1, 0.2], name="b"),
    ]
    assert [other.with_last_digits(member.last_digits()) for other in others] == [None] * 3
    assert member.with_last_digits(b"\xff" * member.sent_bytes) is None


def test_frozen_tensors_may_differ_by_rounding_only():
    member = model_of([0.1], [0.25], "a" * 32)
    own = model_of([0.1], [0.25 + 3e-8], "b" * 32)
    assert own.with_last_digits(member.last_digits()).digest() == member.digest()
    assert replace(own, frozen=own.frozen + 0.01).with_last_digits(member.last_digits()) is None
