"""A restart gives a step its optimisers back, with all that lies beside them."""

import numpy as np
import pytest
import torch
from torch import nn

from peer.base.logs import collected_warnings
from peer.learning.learner import ATTRIBUTES
from peer.learning.training.own_step.attributes import names_in
from peer.learning.training.own_step.kept_state import saved, state_dicts
from peer.learning.training.own_step.step import OwnStep
from peer.learning.training.own_step.trees import tree_as_array
from peer.migrate import local_states

pytestmark = pytest.mark.ci


class Averaging(torch.optim.SGD):
    """It keeps an array, a text and whole numbers, all of which torch would garble."""

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            state = self.state[parameter]
            assert state.setdefault("kind", "sum") == "sum"
            assert state.setdefault("places", torch.arange(2)).dtype == torch.int64
            state["sum"] = state.get("sum", np.float32(0)) + parameter.grad.numpy()
            parameter.grad = torch.from_numpy(state["sum"].copy())
        super().step()


def learn(module, optimiser, count):
    optimiser.zero_grad()
    (count * module(torch.ones(1))).square().sum().backward()
    optimiser.step()


def in_a_dict(module, batches, t):
    if not hasattr(module, "tools"):
        weights = [*module.parameters()]
        module.tools = {"optimiser": Averaging(weights, 0.01), "count": 0, "weights": weights}
    module.tools["count"] += 1
    learn(module, module.tools["optimiser"], module.tools["count"])
    module.tools["weights"][0].data *= 0.9


def in_a_tuple(module, batches, t):
    optimiser, count = getattr(module, "tools", None) or (Averaging(module.parameters(), 0.01), 0)
    module.tools = optimiser, count + 1
    learn(module, optimiser, count + 1)


def nested(module, batches, t):
    if not hasattr(module, "tools"):
        module.tools = [{"optimiser": Averaging(module.parameters(), 0.01), "rounds": []}]
    module.tools[0]["rounds"].append(t)
    learn(module, module.tools[0]["optimiser"], len(module.tools[0]["rounds"]))


def weights_after(step, *, restarts):
    weights = {"weight": torch.ones(1, 1), "bias": torch.ones(1)}
    state = {}
    for t in range(1, 5):
        if restarts or t == 1:
            module = nn.Linear(1, 1)
            own = OwnStep(module, step, 4)
            own.state = state
        assert own.run(list, t, lambda to=module, of=weights: to.load_state_dict(of))
        weights = {name: tensor.clone() for name, tensor in module.state_dict().items()}
        state = own.state
    return [tensor.item() for tensor in weights.values()]


@pytest.mark.parametrize("step", [in_a_dict, in_a_tuple, nested])
def test_a_restart_changes_nothing(step):
    with collected_warnings() as notes:
        assert weights_after(step, restarts=True) == weights_after(step, restarts=False)
    assert not notes


def test_a_new_network_gets_a_new_optimiser_in_the_factorys_dict():
    def step(module, batches, t):
        optimiser = module.tools.setdefault("optimiser", Averaging(module.parameters(), 0.01))
        assert not optimiser.state
        learn(module, optimiser, 1)

    module = nn.Linear(1, 1)
    module.tools = {}
    own = OwnStep(module, step, 4)
    for _ in range(3):
        own.state = {}
        assert own.run(list, 1, lambda: None)


def test_the_settings_of_0_6_become_attributes():
    def step(module, batches, t):
        module.count += 1
        module.weight.data += 1

    module = nn.Linear(1, 1)
    module.count = 0
    own = OwnStep(module, step, 4)
    tree = ["dict", [["/settings", ["dict", [["count", 2], ["bias/", False]]]]]]
    own.state = local_states.to_16({"step/tree": tree_as_array(tree)})
    assert ATTRIBUTES not in own.state  # the stored model predicts without them, as it did
    assert own.run(list, 3, lambda: None)
    assert module.count == 3 and not module.bias.requires_grad
    assert names_in(own.state[ATTRIBUTES]) == ["count"]


def test_a_state_that_cannot_be_stored_is_named_and_the_rest_is_kept():
    with collected_warnings() as notes:
        state = saved({"a": {"rate": 1, "thing": object(), "function": len}, "b": object()})
    assert state_dicts(state) == {"a": {"rate": 1}}
    assert len(notes) == 1 and notes[0].startswith("thing of a, b cannot be stored")
