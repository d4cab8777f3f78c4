"""Quantised models: the bound on their error, their size, and bytes from a liar."""

from __future__ import annotations

import math
from contextlib import suppress

import numpy as np
import pytest
import zstandard
from hypothesis import given
from hypothesis import strategies as st

from peer.errors import ProtocolError
from peer.network.wire.quantisation import COARSEST, decoded, rounded, step_size, vector_of
from peer.network.wire.vectors import BLOCK, is_sound

rng = np.random.default_rng
ZERO = np.zeros(500, np.float32)
MODEL = rng(0).standard_normal(500, np.float32)
SENT = bytes(rounded(MODEL, ZERO, np.float32(0.25), rng(0)).encoded())


@given(
    seed=st.integers(0, 1000),
    trainable=st.sampled_from([1, 7, 300, BLOCK + 5]),
    buffers=st.integers(0, 9),
    exponent=st.floats(-7, 2),
)
def test_the_receiver_has_the_senders_bits_and_no_value_moves_more_than_a_step(
    seed: int, trainable: int, buffers: int, exponent: float
) -> None:
    draws, delta = rng(seed), np.float32(10**exponent)
    initial, model = (
        draws.standard_normal(e, np.float32) for e in (trainable, trainable + buffers)
    )
    made = rounded(model, initial, delta, draws)
    sent, encoded = (model, model.tobytes()) if made is None else (made[:], made.encoded())
    assert len(encoded) <= model.nbytes
    assert vector_of(decoded([encoded], initial, model.size, 1e9)).tobytes() == sent.tobytes()
    assert np.abs(sent - model).max() <= delta * (1 + 1e-6) + 2e-6  # float32's own rounding
    assert np.array_equal(sent[trainable:], model[trainable:])


def test_rounding_has_no_bias_and_leaves_untrained_values_alone() -> None:
    model = np.tile(np.array([0.0, 0.1, -2.7], np.float32), 50_000)
    sent = rounded(model, np.zeros_like(model), np.float32(1), rng(0))[:].reshape(-1, 3)
    assert sent.mean(axis=0) == pytest.approx([0.0, 0.1, -2.7], abs=0.006)
    assert not sent[:, 0].any()


def test_a_model_takes_little_more_than_its_entropy() -> None:
    model = rng(0).standard_normal(200_000, np.float32)
    encoded = rounded(model, np.zeros_like(model), np.float32(0.25), rng(1)).encoded()
    assert 8 * len(encoded) / model.size < math.log2(4 * math.sqrt(2 * math.pi * math.e)) + 0.3


def test_the_step_follows_the_update_up_to_a_share_of_h() -> None:
    assert step_size(ZERO + 64, ZERO + 63, ZERO, 4.0) == 4.0
    assert step_size(ZERO + 1, ZERO, ZERO, 4.0) == COARSEST


@pytest.mark.parametrize("delta", [0.0, 1e-9, math.inf, math.nan])
def test_without_a_usable_step_a_model_is_sent_in_full(delta: float) -> None:
    assert rounded(MODEL, ZERO, np.float32(delta), rng(0)) is None


@pytest.mark.parametrize(
    "lie",
    [
        *(np.float32(delta).tobytes() + SENT[4:] for delta in (1e30, 3e38, math.inf, math.nan)),
        b"",
        SENT[:-1],
        SENT + b"\0",
        SENT[:4] + zstandard.compress(bytes(10**7)),
        SENT[:4] + zstandard.ZstdCompressor(write_content_size=False).compress(bytes(10**7)),
    ],
    ids=range(9),
)
def test_a_lie_about_scale_or_length_is_refused(lie: bytes) -> None:
    with pytest.raises(ProtocolError):
        decoded([lie], ZERO, 500, 1e6)


@given(place=st.integers(0, len(SENT)), junk=st.binary(max_size=8), cut=st.integers(0, 8))
def test_damaged_bytes_are_refused_or_a_sound_model(place: int, junk: bytes, cut: int) -> None:
    with suppress(ProtocolError):
        model = decoded([SENT[:place], junk, SENT[place + cut :]], ZERO, 500, 1e6)
        assert is_sound(vector_of(model), 1e6)
