"""What a step sets on a module reaches another one, or is named. A file can replace no code."""

import logging
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from safetensors.numpy import save
from torch import nn

from peer.learning.training.own_step import attributes
from peer.learning.training.own_step.attributes import Attributes, names_in
from peer.learning.training.own_step.trees import tree_as_array


class Net(nn.Module):
    threshold = 0.5

    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Linear(2, 2), nn.Dropout(0.1), nn.BatchNorm1d(2))
        self.register_buffer("table", torch.zeros(2), persistent=False)
        self.register_buffer("later", None)
        self.mean = 0.0
        self.seen = {"classes": [0]}
        self.centre = torch.zeros(2)
        self.scale = torch.ones(2, requires_grad=True)
        self.config = SimpleNamespace(size=1, inner=SimpleNamespace(rate=1), _kernel="plain")
        self.activation = torch.relu
        self.logger = logging.getLogger("tests.attributes")

    @property
    def width(self):
        return 2

    def forward(self, x):
        return self.body(x)


def moved(change, make=Net):
    """Return a new module with what `change` has done to another, and what that has lost."""
    module = make()
    kept = Attributes(module)
    change(module)
    other = make()
    Attributes(other).load(kept.changes())
    return other, kept.lost


def is_same(a, b):
    if type(a) is not type(b):
        return False
    if isinstance(a, torch.Tensor):
        return (a.dtype, a.requires_grad) == (b.dtype, b.requires_grad) and torch.equal(a, b)
    if isinstance(a, np.ndarray):
        return a.dtype == b.dtype and np.array_equal(a, b)
    return repr(a) == repr(b)


def test_every_kind_of_value_comes_back_as_it_was():
    values = [
        None, True, 3, 2**80, 0.1, float("nan"), float("-inf"), "größe", b"\x00\xff", torch.float16,
        [1, [2.0, "3"]], (1, ("list", [])), {1, 2}, frozenset("a"), torch.Size([2, 3]),
        {1: "a", (2, 3): None}, OrderedDict(b=1, a=2), Counter("aab"), defaultdict(list, a=[1]),
        deque([1, 2], maxlen=3), np.float32(0.1), np.float64(2), np.int8(3), np.True_,
        np.arange(6).reshape(2, 3).T, np.zeros((0, 2)), np.array(1.5), torch.tensor(1),
        torch.arange(6.0).reshape(2, 3).T, torch.tensor([True]), torch.tensor([0.3]).bfloat16(),
        torch.tensor([1 + 2j]).conj(), torch.ones(2).double(), torch.ones(1, requires_grad=True),
        [nn.Parameter(torch.ones(1))], {"deep": [torch.ones(1), np.ones(1)]},
    ]  # fmt: skip
    other, lost = moved(lambda net: vars(net).update({f"v{i}": v for i, v in enumerate(values)}))
    assert not lost
    for number, value in enumerate(values):
        assert is_same(getattr(other, f"v{number}"), value), value


def change_everything(net):
    net.seen["classes"].append(1)
    net.centre += 1
    net.table[0] = 2
    net.later = torch.ones(1)
    net.register_buffer("added", torch.ones(1))
    net.body[1].p = 0.3
    net.config.size = 2
    net.config.inner.rate = 3
    net.threshold = 0.7
    net.body[0].bias.requires_grad_(False)
    del net.mean


def summary(net):
    buffers = {name: own.tolist() for name, own in net.named_buffers()}
    learns = [own.requires_grad for own in net.parameters()]
    settings = (net.seen, net.centre, net.body[1].p, net.config, net.threshold, net.later)
    return repr((buffers, learns, settings, hasattr(net, "mean"), [*net.state_dict()]))


def test_changes_in_place_in_parts_and_in_objects_are_kept_and_undone():
    net = Net()
    kept = Attributes(net)
    assert kept.changes() is None
    for _ in range(2):
        change_everything(net)
        changed, changes = summary(net), kept.changes()
        assert not kept.lost
        assert summary(moved(change_everything)[0]) == changed != summary(Net())
        kept.load(changes)
        assert summary(net) == changed
        kept.load(None)
        assert summary(net) == summary(Net()) and kept.changes() is None


@pytest.mark.ci
def test_the_weights_and_a_logger_are_no_attributes():
    net = Net()
    kept = Attributes(net)
    net(torch.randn(4, 2)).sum().backward()
    torch.optim.SGD(net.parameters(), 1).step()
    net.eval().logger.debug("a logger remembers its levels")
    assert kept.changes() is None and not kept.lost


def test_listed_layers_and_weights_stay_those_of_the_module():
    def listing(net):
        net.groups = {"decayed": [*net.parameters()], "layers": [net.body[0]]}

    other, lost = moved(listing)
    assert not lost and other.groups["layers"][0] is other.body[0]
    assert all(a is b for a, b in zip(other.groups["decayed"], other.parameters(), strict=True))


def test_a_tensor_that_an_optimiser_holds_stays_the_same_object():
    net = Net()
    kept = Attributes(net)
    net.shifts = [torch.zeros(2, requires_grad=True)]
    held = net.scale, net.shifts[0]
    for tensor in held:
        tensor.data += 2
    changes = kept.changes()
    kept.load(None)
    assert net.scale.tolist() == [1, 1] and not hasattr(net, "shifts")
    kept.load(changes)
    assert net.scale is held[0] and net.shifts[0] is held[1]
    assert net.scale.tolist() == [3, 3] and net.shifts[0].tolist() == [2, 2]


def test_what_cannot_be_stored_is_named_and_left_on_the_module(monkeypatch):
    monkeypatch.setattr(attributes, "MOST_BYTES", 2000)
    itself = []
    itself.append(itself)
    values = {
        "function": len, "object": SimpleNamespace(), "pair": namedtuple("Pair", "a b")(1, 2),
        "subclass": type("Settings", (dict,), {})(), "texts": np.array(["a"]), "cycle": itself,
        "masked": np.ma.array([1]), "sparse": torch.eye(2).to_sparse(), "large": np.zeros(300),
        "long": [0.123456789] * 300, "activation": None, "forward": print,
    }  # fmt: skip
    net = Net()
    kept = Attributes(net)
    vars(net).update(values, small=1)
    net.extra = nn.Linear(1, 1)
    net.body.register_forward_hook(print)
    changes = kept.changes()
    assert sorted(kept.lost) == sorted([*values, "extra", "body._forward_hooks"])
    assert names_in(changes) == ["small"]
    kept.load(None)
    assert net.function is len and net.body._forward_hooks and not hasattr(net, "small")


def test_a_step_that_removes_the_factorys_only_hook_is_named():
    net = Net()
    hook = net.body.register_forward_hook(print)
    kept = Attributes(net)
    assert kept.changes() is None and not kept.lost
    hook.remove()
    assert kept.changes() is None and kept.lost == ["body._forward_hooks"]


def file_of(**changes):
    return np.frombuffer(save({"tree": tree_as_array(changes), "a": np.ones(1)}), np.uint8)


@pytest.mark.ci
def test_a_file_replaces_no_method_hook_layer_or_weight():
    for path in (
        "forward", "eval", "width", "activation", "__class__", "__dict__", "_forward_hooks",
        "_modules", "_compiled_call_impl", "training", "body", "body.0.weight", "config",
        "body.2.running_mean", "config.__class__", "logger.disabled", "absent.size",
    ):  # fmt: skip
        for changes in ({"values": {path: None}}, {"gone": [path]}):
            with pytest.raises(ValueError, match="those of another model"):
                Attributes(Net()).load(file_of(**changes))
    with pytest.raises(ValueError, match="those of another model"):
        Attributes(Net()).load(file_of(values={"config._kernel": "somebody/else"}))


@pytest.mark.ci
def test_a_damaged_file_is_refused(monkeypatch):
    deep = 1
    for _ in range(50):
        deep = ["list", [deep]]
    trees = (
        deep, {"a": 1}, [], ["eval", []], ["tensor", "absent"], ["named", "__class__"],
        ["list", [["tensor", "a"], ["tensor", "a"]]], ["bytes", 10**12], ["learned", 1],
        ["dict", [[["list", []], 1]]], ["deque", [[], -1]], ["dtype", "load"],
    )  # fmt: skip
    files = [file_of(values={"mean": tree}) for tree in trees]
    files += [file_of(values=[]), np.zeros(9, np.uint8)]
    files.append(np.frombuffer(save({"tree": np.full(100_000, ord("["), np.uint8)}), np.uint8))
    for file in files:
        with pytest.raises(ValueError, match=r"."):
            Attributes(Net()).load(file)
    monkeypatch.setattr(attributes, "MOST_BYTES", 10)
    with pytest.raises(ValueError, match="too large"):
        Attributes(Net()).load(file_of())


def test_what_forward_has_cached_stays_until_other_attributes_come():
    net = Net()
    kept = Attributes(net)
    net.mean = 1.0
    changes = kept.changes()
    kept.hold(changes)
    net.cache = torch.ones(1)
    kept.hold(changes)
    assert hasattr(net, "cache")
    kept.hold(None)
    assert not hasattr(net, "cache") and net.mean == 0


class Scripted(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(2, 2)
        self.mean = 0.0
        self.centre = torch.zeros(2)

    def forward(self, x):
        return self.layer(x) * 0 + self.mean + self.centre


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning")
def test_a_scripted_module_has_attributes_too():
    def fitting(net):
        net(torch.ones(2))
        net.mean = 2.0
        net.centre += 1
        net.calls = 1

    other, lost = moved(fitting, lambda: torch.jit.script(Scripted()))
    assert not lost and other(torch.ones(2)).tolist() == [3, 3] and other.calls == 1


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::FutureWarning")
def test_layers_that_keep_books_of_their_own_change_nothing():
    def make():
        normed = nn.utils.weight_norm(nn.Linear(2, 2)), nn.utils.spectral_norm(nn.Linear(2, 2))
        return nn.Sequential(*normed, nn.LSTM(2, 2))

    net = make()
    kept = Attributes(net)
    net(torch.ones(3, 2))[0].sum().backward()
    torch.optim.SGD(net.parameters(), 1).step()
    net.double().float()[2].flatten_parameters()
    assert kept.changes() is None and not kept.lost


@pytest.mark.release
def test_a_transformer_loses_nothing_and_keeps_its_config(tmp_path):
    import transformers

    sizes = {"vocab_size": 8, "n_embd": 4, "n_layer": 1, "n_head": 1, "n_positions": 8}
    tokens = torch.ones(1, 3, dtype=torch.int64)

    def training(net):
        net.config.use_cache = False
        net(tokens, labels=tokens, output_hidden_states=True).loss.backward()
        net.generate(tokens, max_new_tokens=1)
        net.save_pretrained(tmp_path)

    other, lost = moved(
        training, lambda: transformers.GPT2LMHeadModel(transformers.GPT2Config(**sizes))
    )
    assert not lost and other.transformer.config.use_cache is False
    assert len(other(tokens, output_hidden_states=True).hidden_states) == 2
