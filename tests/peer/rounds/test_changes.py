"""Error feedback loses nothing, and partners never disagree about a base, whatever gets lost."""

from types import SimpleNamespace

import numpy as np
import pytest

from peer.base.files.shelf import LARGE, Shelf
from peer.errors import ProtocolError
from peer.learning.learner import Entry, Manifest
from peer.matching.base import MatcherSettings
from peer.matching.registry import create_matcher
from peer.network.wire.changes import Packed
from peer.network.wire.quantisation import decoded, rounded
from peer.plan import Plan
from peer.rounds import rules
from peer.rounds.bases import Bases, check_digest
from peer.rounds.feedback import ErrorFeedback
from peer.rounds.local_work import LocalWork

SIZE = 3000
INITIAL = np.linspace(-1, 1, SIZE, dtype=np.float32)


def walk(rng, rounds):
    """Yield the rounded models of a peer that keeps learning."""
    model = INITIAL
    for _ in range(rounds):
        model = model + np.float32(rng.normal(0.01, 0.01, SIZE))
        yield rounded(model, INITIAL, np.float32(rng.uniform(0.015, 0.03)), None)


@pytest.mark.parametrize("seed", range(8))
def test_lost_and_repeated_answers_and_restarts_cost_only_bytes(seed):
    rng = np.random.default_rng(seed)
    sender, receiver = (Bases(INITIAL, SIZE, history=4) for _ in range(2))
    changes = wholes = 0
    for t, model in enumerate(walk(rng, 40), 1):
        if rng.random() < 0.1:
            sender = Bases(INITIAL, SIZE, history=4)
        if rng.random() < 0.1:
            receiver = Bases(INITIAL, SIZE, history=4)
        published = sender.publish(t, model)
        for _ in range(rng.choice([0, 1, 1, 2])):
            base = receiver.base_of(1)
            content = sender.content(published, base.digest if base else "")
            if rng.random() < 0.2:
                continue
            if content.base:
                got = receiver.model_of(content.encoded, base)
            else:
                got = decoded([content.encoded], INITIAL, SIZE, np.inf)
            changes, wholes = changes + bool(content.base), wholes + (not content.base)
            assert got[:].tobytes() == model[:].tobytes()
            receiver.keep(1, t, Packed.of(got))
    assert changes > wholes > 0


def test_a_change_against_another_base_is_noticed():
    first, second, third = walk(np.random.default_rng(0), 3)
    bases = Bases(INITIAL, SIZE, history=4)
    packed = [bases.publish(t, model) for t, model in enumerate((first, second, third), 1)]
    change = bases.content(packed[2], packed[1].digest).encoded
    check_digest(bases.model_of(change, packed[1]), third.digest)
    with pytest.raises(ProtocolError, match="digest"):
        check_digest(bases.model_of(change, packed[0]), third.digest)


def test_steady_partners_unpack_no_model_that_they_keep(monkeypatch):
    sender, receiver = (Bases(INITIAL, SIZE, history=4) for _ in range(2))
    monkeypatch.delattr(Packed, "opened")
    for t, model in enumerate(walk(np.random.default_rng(0), 6), 1):
        published = sender.publish(t, model)
        if base := receiver.base_of(1):
            for _ in range(3):
                got = receiver.model_of(sender.content(published, base.digest).encoded, base)
                assert got.digest == model.digest
        assert sender.opened(published) is model
        receiver.keep(1, t, model)


def test_a_peer_keeps_what_rounding_has_left_out():
    plan = Plan(n=4, method="auto", model="custom", data="own", tailored=True)
    assert plan.sends_changes
    model = INITIAL + np.float32(np.random.default_rng(0).normal(0, 0.01, SIZE))
    sent = rules.rounded_for(plan, 0, 1, before=INITIAL, model=model, initial=INITIAL)
    error = rules.rounding_error(plan, 1, model, sent) * (sent.delta * rules.ERROR_UNIT)
    assert np.abs(sent[:] - model).max() > 0.4 * sent.delta
    assert np.abs(sent[:] + error - model).max() < 0.01 * sent.delta


@pytest.mark.parametrize("factor", [0.5, 2, 16])
def test_a_coordinated_sender_is_never_more_than_half_a_step_behind(factor):
    """Half of the weights move too slowly for any single step."""
    plan = Plan(n=4, method="fedavg", central={"quantisation": factor})
    feedback = ErrorFeedback(plan, SIZE)
    change = np.float32(np.tile([0.01, 0.0001], SIZE // 2))
    model = INITIAL
    for t in range(2, 402):
        model = feedback.sent(t, model + change, model).vector
    step = factor * np.sqrt(np.mean(change**2))
    assert np.abs(model - INITIAL - 400 * change).max() < 0.51 * step + 1e-4


@pytest.mark.parametrize("method", ["fedavg", "cfl", "ifca"])
def test_a_coordinator_is_exact_unless_the_plan_asks(method):
    plan = Plan(n=4, method=method, network={"quantisation": 4})
    model = INITIAL + np.float32(0.1)
    sent = ErrorFeedback(plan, SIZE).sent(5, model, INITIAL)
    assert sent.vector is model
    assert sent.change is None
    assert plan.digest == Plan(n=4, method=method).digest


@pytest.mark.parametrize("keeps", [False, True])
def test_a_large_trained_vector_is_rounded_in_place_unless_its_learner_keeps_it(tmp_path, keeps):
    size = LARGE // 4
    step = np.float32(np.random.default_rng(0).normal(0, 0.01, size))
    kept, addresses = [], []

    def fit(model, _):
        trained = model + step
        addresses.append(trained.ctypes.data)
        kept.extend([trained[:10]] * keeps)
        return trained

    manifest = Manifest((Entry("weights", (size,), trainable=True),))
    learner = SimpleNamespace(manifest=manifest, fit=fit, initial=lambda: np.zeros_like(step))
    plan = Plan(n=4, method="random", network={"quantisation": 2})
    matcher = create_matcher(plan.method, MatcherSettings.from_plan(plan, 0))
    work = LocalWork(plan, 0, matcher, learner)
    with Shelf(tmp_path).in_use():
        _, sent = work.train(1)
    np.testing.assert_array_equal(work.state.own, sent[:])
    assert (work.state.own.ctypes.data == addresses[0]) == (not keeps)
    assert all(np.array_equal(own, step[:10]) for own in kept)
