"""The trial step: what cannot be trained is refused in one line, and a trial leaves no trace."""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from peer.base.user_code import user_code_errors
from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.learner import digest
from peer.learning.modules.models import instantiate
from peer.learning.training.torch_learner import TorchLearner
from peer.learning.trial import SCALE_HINT
from peer.plan import Plan
from tests.support import odd_models
from tests.support.odd_models import REFUSED, WORKING

Factory = Callable[[tuple[int, ...], int], nn.Module]
SHAPE, CLASSES = (1, 8, 8), 10
SAMPLES = 51  # the last batch of an epoch is one sample


def make_plan(**changes: Any) -> Plan:
    return Plan.model_validate(
        {
            "n": 2,
            "rounds": 6,
            "method": "random",
            "matching": {"l": 1, "k": 1},
            "training": {"batch": 10, "epochs": 2, "momentum": 0.5},
            "partition": {"train_per_peer": SAMPLES},
            "data": "digits",
            "model": "custom",
        }
        | changes
    )


def make_data(scale: float = 1.0) -> PeerData:
    rng = np.random.default_rng(5)
    x = rng.uniform(0, scale, (SAMPLES, *SHAPE)).astype(np.float32)
    y = np.arange(SAMPLES) % CLASSES
    return PeerData(x, y, x[:30], y[:30], CLASSES, SHAPE)


def make_learner(factory: Factory, data: PeerData | None = None, **changes: Any) -> TorchLearner:
    data, plan = data or make_data(), make_plan(**changes)
    return TorchLearner(instantiate(factory, data.shape, data.classes, plan.seed), data, plan, 0)


@pytest.mark.parametrize("factory", REFUSED, ids=lambda factory: factory.__name__)
def test_what_cannot_be_trained_is_refused_in_one_line(factory: Factory) -> None:
    message, hint = REFUSED[factory]
    with pytest.raises(UserError, match=message) as refused:
        prepare(make_plan(), 0, model=f"tests.support.odd_models:{factory.__name__}")
    assert hint in refused.value.hint
    assert "\n" not in str(refused.value)
    assert "second line" not in str(refused.value)


@pytest.mark.parametrize("factory", WORKING, ids=lambda factory: factory.__name__)
def test_a_trial_leaves_no_trace(factory: Factory) -> None:
    tried, untried = make_learner(factory), make_learner(factory)
    torch.manual_seed(3)
    np.random.seed(3)
    states = torch.get_rng_state(), np.random.get_state()[1], random.getstate()
    tried.try_step()
    tried.try_step([50, 7])
    assert torch.equal(torch.get_rng_state(), states[0])
    assert np.array_equal(np.random.get_state()[1], states[1])
    assert random.getstate() == states[2]
    attributes = [
        {key: value for key, value in vars(part).items() if isinstance(value, int | float)}
        for part in (tried._module, untried._module)
    ]
    assert attributes[0] | {"training": 0} == attributes[1] | {"training": 0}
    models = [tried.initial(), untried.initial()]
    for t in (1, 2):
        models = [own.fit(w, t) for own, w in zip((tried, untried), models, strict=True)]
        assert np.array_equal(*models)
        assert tried.evaluate(models[0]) == untried.evaluate(models[1])
        assert same(tried.local_state(), untried.local_state())


def same(one: dict[str, Any], other: dict[str, Any]) -> bool:
    return one.keys() == other.keys() and all(np.array_equal(one[k], other[k]) for k in one)


@pytest.mark.parametrize("factory", WORKING, ids=lambda factory: factory.__name__)
def test_all_that_a_model_learns_is_in_its_vector_and_its_local_state(factory: Factory) -> None:
    """A learner that is made anew after three rounds goes on as one that was not; and scores what
    the live one scores."""
    live = make_learner(factory)
    model = live.initial()
    for t in range(1, 7):
        if t == 4:
            anew = make_learner(factory)
            anew.restore(live.local_state())
            again = model
        model = live.fit(model, t)
        if t >= 4:
            again = anew.fit(again, t)
    assert np.array_equal(model, again)
    assert same(live.local_state(), anew.local_state())
    other = make_learner(factory)
    other.restore(live.local_state())
    assert other.evaluate(model) == live.evaluate(model)
    assert np.array_equal(
        other.predict(model, make_data().test_x), live.predict(model, make_data().test_x)
    )


def test_a_buffer_that_is_assigned_is_in_the_vector() -> None:
    learner = make_learner(odd_models.assigned_buffer, training={"batch": 10, "buffers": "*"})
    model = learner.fit(learner.initial(), 1)
    centre = learner.manifest.unflatten(model)["centre"]
    assert np.allclose(centre, make_data().train_x.reshape(SAMPLES, -1).mean(0), atol=0.3)
    assert centre.min() > 0.1


def test_a_buffer_that_travels_cannot_change_its_shape() -> None:
    with pytest.raises(UserError, match="changes the shape of its tensor seen"):
        make_learner(odd_models.resizes, training={"buffers": "seen"}).try_step()


def test_buffers_that_pass_their_tensors_on_keep_the_values_apart() -> None:
    training = {"batch": 10, "epochs": 1, "buffers": "*"}
    learner = make_learner(odd_models.passed_on, training=training)
    arrays = learner.manifest.unflatten(learner.fit(learner.initial(), 1))
    assert not np.array_equal(arrays["before"], arrays["now"])
    assert arrays["before"].any()


def test_a_round_that_is_trained_again_begins_with_the_same_local_state() -> None:
    learner = make_learner(odd_models.cumulative_batchnorm)
    model = learner.fit(learner.initial(), 1)
    second = learner.fit(model, 2)
    assert np.array_equal(learner.fit(model, 2), second)


def test_an_evaluation_changes_neither_inputs_nor_local_state() -> None:
    for factory in (odd_models.alters_inputs, odd_models.counts_evaluation):
        learner = make_learner(factory)
        model = learner.fit(learner.initial(), 1)
        assert learner.evaluate(model) == learner.evaluate(model)
        first, second = learner.train_losses([model, model], 1)
        assert first == second


def test_peers_whose_integers_differ_have_other_digests() -> None:
    seeded = [digest(make_learner(odd_models.integer_parameter)) for _ in range(2)]
    assert seeded[0] == seeded[1]
    unseeded = [digest(make_learner(odd_models.another_each_time)) for _ in range(2)]
    assert unseeded[0] != unseeded[1]


def test_a_model_that_cannot_be_built_again_is_refused() -> None:
    plan = make_plan()
    with pytest.raises(UserError, match="makes another model every time"):
        prepare(plan, 0, model="tests.support.odd_models:unseeded_mask")
    learners = [
        prepare(plan, i, model="tests.support.odd_models:draws_from_numpy")[0] for i in range(2)
    ]
    assert digest(learners[0]) == digest(learners[1])


def test_a_layer_that_two_learners_would_share_is_copied() -> None:
    first, second = (make_learner(odd_models.loaded_once) for _ in range(2))
    model = first.fit(first.initial(), 1)
    assert np.array_equal(second.fit(second.initial(), 1), model)
    assert np.array_equal(make_learner(odd_models.loaded_once).initial(), first.initial())


def test_local_state_of_another_model_is_refused() -> None:
    learner = make_learner(odd_models.integer_parameter)
    for state in ({}, {"order": np.arange(3)}, {"order": np.arange(64, dtype=np.int32)}):
        with pytest.raises(ValueError, match="another model"):
            learner.restore(state)


def test_inputs_far_from_unit_scale_are_named() -> None:
    learner = make_learner(odd_models.exponential, make_data(scale=1e4))
    with pytest.raises(UserError, match=r"not finite: its inputs range from .* to 9") as refused:
        learner.try_step()
    assert refused.value.hint == SCALE_HINT


@pytest.mark.parametrize("samples", [3, 1])
def test_too_few_samples_for_the_gate(samples: int) -> None:
    plan = make_plan(model="mlp", defence={"gate": True}, partition={"train_per_peer": samples})
    with pytest.raises(UserError, match=f"and {samples} are too few") as found:
        prepare(plan, 1)
    assert "at least 4" in found.value.hint
    prepare(plan.model_copy(update={"method": "local"}), 1)


def test_four_samples_are_enough_for_the_gate() -> None:
    plan = make_plan(model="mlp", defence={"gate": True}, partition={"train_per_peer": 4})
    learner, _ = prepare(plan, 1)
    assert len(learner.held_losses([learner.initial()])) == 1


def test_an_interrupt_is_no_mistake_of_the_model() -> None:
    with pytest.raises(KeyboardInterrupt), user_code_errors("the model failed"):
        raise KeyboardInterrupt


def test_a_model_that_fails_later_ends_in_one_line() -> None:
    class Later(odd_models.Plain):
        def forward(self, x: torch.Tensor) -> Any:
            if self.output.bias.abs().max() > 5:
                raise SystemExit("too large\nsecond line")
            return super().forward(x)

    learner = make_learner(Later)
    learner.try_step()
    model = learner.initial() + 9
    for use in (lambda: learner.fit(model, 1), lambda: learner.evaluate(model)):
        with pytest.raises(UserError, match=r"failed in .*: SystemExit: too large") as failed:
            use()
        assert re.search("second", str(failed.value)) is None
