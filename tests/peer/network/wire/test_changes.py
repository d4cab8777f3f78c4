"""A model that travels as its change is the very model that a stranger gets."""

import numpy as np
import pytest

from peer.base.blocks import BLOCK
from peer.errors import ProtocolError
from peer.network.wire.changes import Packed, change_of, changed
from peer.network.wire.quantisation import decoded, rounded


def drawn_pair(seed):
    """Return w_0 and two rounded models of it, with steps and distances of any proportion."""
    rng = np.random.default_rng(seed)
    trainable = int(rng.choice([301, 5000, BLOCK, BLOCK + 1, 2 * BLOCK + 77]))
    size = trainable + int(rng.choice([0, 9]))
    initial = rng.normal(size=size).astype(np.float32)
    models = []
    for _ in range(2):
        model = initial + np.float32(rng.normal(size=size))
        delta = np.float32(10 ** rng.uniform(-3.5, 0.5))
        models.append(rounded(model, initial[:trainable], delta, None))
    return initial[:trainable], *models


@pytest.mark.parametrize("seed", range(12))
def test_every_form_gives_the_same_bits(seed):
    initial, base, model = drawn_pair(seed)
    forms = [
        changed(change_of(model, base), base, initial, model.size),
        Packed.of(model).opened(initial, model.size),
        decoded([model.encoded()], initial, model.size, np.inf),
    ]
    for form in forms:
        assert form[:].tobytes() == model[:].tobytes()
        assert form.digest == model.digest != base.digest


def test_a_slice_is_that_of_the_vector():
    _, _, model = drawn_pair(4)
    rng = np.random.default_rng(0)
    for start, stop in rng.integers(0, model.size + 1, (30, 2)):
        np.testing.assert_array_equal(model[start:stop], model[:][start:stop])


def test_a_small_step_far_from_the_start_takes_under_two_bits_a_weight():
    rng = np.random.default_rng(0)
    initial, far, step = rng.normal(size=(3, 100_000)).astype(np.float32)
    base = rounded(initial + far, initial, np.float32(0.021), None)
    model = rounded(base[:] + step / 100, initial, np.float32(0.02), None)
    assert 8 * len(change_of(model, base)) < 2 * initial.size < 8 * len(model.encoded()) / 3


@pytest.mark.parametrize("has_base", [False, True])
def test_damaged_bytes_are_refused_or_show_in_the_digest(has_base):
    initial, base, model = drawn_pair(11)
    base = base if has_base else None
    content = change_of(model, base)
    rng = np.random.default_rng(1)
    for wrong in (b"", content[:3], content[:-1], content + b"0", rng.bytes(len(content))):
        with pytest.raises(ProtocolError):
            changed(wrong, base, initial, model.size)
    for place in rng.integers(0, min(60, len(content)), 40):
        wrong = bytearray(content)
        wrong[place] ^= 1 << int(rng.integers(8))
        try:
            found = changed(bytes(wrong), base, initial, model.size)
        except ProtocolError:
            continue
        assert found.digest != model.digest or found[:].tobytes() == model[:].tobytes()
