"""What the masks hide, and that they cancel."""

import itertools
import subprocess
import sys

import numpy as np
import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from scipy.stats import chisquare

from peer.errors import ProtocolError
from peer.masking.masks import Masks, opened, words_of
from peer.masking.requests import Sum

ANSWER = Sum(np.arange(20_000) % 7, np.arange(5))

KILLED = """
import os, sys
from peer.masking.requests import Sum
from tests.support.summed import Room
import numpy as np
def begin(*_):
    yield Sum(np.zeros(64, int))
def fault(member, request):
    for topic, content in getattr(request, "contents", {}).items():
        if topic.startswith("part"):
            print(request.key, content.hex(), flush=True)
            os.kill(os.getpid(), 9)
    return request
Room(3, begin, fault).run()
"""


def secrets(count):
    found = [X25519PrivateKey.generate() for _ in range(count)]
    return found, {j: key.public_key().public_bytes_raw() for j, key in enumerate(found)}


def group(count):
    own, keys = secrets(count)
    return [Masks(key, keys, b"list") for key in own]


def added(parts):
    return np.sum([np.frombuffer(part, "<u4") for part in parts], axis=0, dtype="<u4").tobytes()


def is_uniform(content):
    """An honest stream fails this once in a billion times."""
    return chisquare(np.bincount(np.frombuffer(content, np.uint8), minlength=256)).pvalue > 1e-9


def test_the_bytes_of_a_member_are_uniform():
    assert not is_uniform(words_of(ANSWER).tobytes())
    assert all(is_uniform(own.masked(words_of(ANSWER), 0, b"")) for own in group(3))


@given(st.integers(-(2**21), 2**21 - 1), st.integers(-(2**40), 2**40))
def test_the_words_of_a_thousand_members_add_up_to_their_values(small, large):
    answer = Sum(np.array([small]), np.array([large, -1]))
    total = opened((words_of(answer) * np.uint32(1000)).tobytes(), answer)
    assert ([*total.small], [*total.large]) == ([1000 * small], [1000 * large, -1000])


def test_only_the_whole_group_opens_its_sum():
    parts = [own.masked(words_of(ANSWER), 0, b"") for own in group(5)]
    np.testing.assert_array_equal(opened(added(parts), ANSWER).small, 5 * ANSWER.small)
    for count in range(1, 5):
        for some in itertools.combinations(parts, count):
            assert is_uniform(added(some))
            assert opened(added(some), ANSWER) is None


@pytest.mark.parametrize("differs", ["list", "step", "history"])
def test_members_that_were_told_different_things_give_noise(differs):
    own, keys = secrets(3)
    usual = {"list": b"list", "step": 3, "history": b"totals"}
    other = usual | {differs: 4 if differs == "step" else b"other"}
    parts = [
        Masks(key, keys, told["list"]).masked(words_of(ANSWER), told["step"], told["history"])
        for key, told in zip(own, (usual, usual, other), strict=True)
    ]
    assert is_uniform(added(parts))


def test_each_step_has_its_own_streams_and_is_masked_once():
    own = group(3)[0]
    first, second = (np.frombuffer(own.masked(words_of(ANSWER), t, b""), "<u4") for t in (0, 1))
    assert is_uniform((first - second).tobytes())
    with pytest.raises(ValueError, match="spent"):
        own.masked(words_of(ANSWER), 1, b"")


def test_no_stream_is_used_again_after_kill_9():
    command = [sys.executable, "-c", KILLED]
    runs = [subprocess.run(command, capture_output=True, text=True, check=False) for _ in range(2)]
    assert [run.returncode for run in runs] == [-9, -9]
    (key, first), (other, second) = (run.stdout.split() for run in runs)
    words = [{*np.frombuffer(bytes.fromhex(own), "<u4")} for own in (first, second)]
    assert key != other
    assert len(words[0] & words[1]) <= 1  # the values are zeros, so these are the streams


def test_a_key_that_makes_no_secret_is_refused():
    own, keys = secrets(3)
    with pytest.raises(ProtocolError, match="low order"):
        Masks(own[0], keys | {1: bytes(32)}, b"list")


def test_the_twin_of_a_key_cancels_no_mask():
    """X25519 gives u and 1 / u the same secret with everybody."""
    for _ in range(20):
        (own, _), keys = secrets(2)
        twin = pow(int.from_bytes(keys[1], "little"), -1, 2**255 - 19).to_bytes(32, "little")
        masked = Masks(own, keys | {2: twin}, b"list").masked(words_of(ANSWER), 0, b"")
        assert is_uniform(masked)
