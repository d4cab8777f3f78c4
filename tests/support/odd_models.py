"""Models that are unusual in one way each, for `--model tests.support.odd_models:NAME`."""

from __future__ import annotations

import itertools
import math
import random
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.utils import parametrizations

Shape = tuple[int, ...]


class Plain(nn.Module):
    """A linear layer; what is odd about a model overrides `add` or `forward`."""

    def __init__(self, shape: Shape, classes: int) -> None:
        super().__init__()
        self.features, self.classes = math.prod(shape), classes
        self.output = nn.Linear(self.features, classes)
        self.add()

    def add(self) -> None:
        """What else the model has."""

    def forward(self, x: Tensor) -> Any:
        return self.output(x.flatten(1))


def plain(shape: Shape, classes: int) -> nn.Module:
    return nn.Sequential(nn.Flatten(), nn.Linear(math.prod(shape), classes))


def layers(shape: Shape, classes: int, *between: nn.Module) -> nn.Sequential:
    return nn.Sequential(
        nn.Flatten(), nn.Linear(math.prod(shape), 8), *between, nn.Linear(8, classes)
    )


# What works


class assigned_buffer(Plain):  # noqa: N801
    """A running mean, replaced by assignment."""

    def add(self) -> None:
        self.register_buffer("centre", torch.zeros(self.features))

    def forward(self, x: Tensor) -> Tensor:
        x = x.flatten(1)
        if self.training:
            self.centre = 0.9 * self.centre + 0.1 * x.mean(0)
        return self.output(x - self.centre)


class passed_on(Plain):  # noqa: N801
    """Buffers that move on from name to name."""

    def add(self) -> None:
        self.register_buffer("before", torch.zeros(3))
        self.register_buffer("now", torch.zeros(3))

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            self.before, self.now = self.now, x.flatten(1)[0, 20:23]
        return self.output(x.flatten(1)) + self.before.mean()


class on_a_graph(Plain):  # noqa: N801
    """A buffer made of what is trained, not detached."""

    def add(self) -> None:
        self.register_buffer("mean", torch.zeros(self.classes))

    def forward(self, x: Tensor) -> Tensor:
        logits = self.output(x.flatten(1))
        if self.training:
            self.mean = 0.9 * self.mean + 0.1 * logits.mean(0)
        return logits - self.mean


class clamped(Plain):  # noqa: N801
    """A parameter whose data are assigned."""

    def forward(self, x: Tensor) -> Tensor:
        self.output.weight.data = self.output.weight.data.clamp(-0.1, 0.1)
        return self.output(x.flatten(1))


class integer_parameter(Plain):  # noqa: N801
    def add(self) -> None:
        self.order = nn.Parameter(torch.randperm(self.features), requires_grad=False)

    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1)[:, self.order])


class bool_parameter(Plain):  # noqa: N801
    def add(self) -> None:
        self.kept = nn.Parameter(torch.rand(self.features) > 0.3, requires_grad=False)

    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1) * self.kept)


class counts(Plain):  # noqa: N801
    """Integers that count training, and a float buffer that does not persist."""

    def add(self) -> None:
        self.register_buffer("steps", torch.zeros((), dtype=torch.int64))
        self.register_buffer("heat", torch.ones(2), persistent=False)
        self.calls = 0

    def forward(self, x: Tensor) -> Tensor:
        self.calls += 1
        if self.training:
            self.steps = self.steps + 1
            self.heat *= 0.99
        return self.output(x.flatten(1)) * self.heat.mean() / (1 + self.steps.sqrt() / 9)


class counts_evaluation(Plain):  # noqa: N801
    def add(self) -> None:
        self.register_buffer("calls", torch.zeros((), dtype=torch.int64))

    def forward(self, x: Tensor) -> Tensor:
        self.calls = self.calls + 1
        return self.output(x.flatten(1)) / self.calls


class alters_inputs(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        x -= 0.5
        x *= 2
        return self.output(x.flatten(1))


class numpy_noise(Plain):  # noqa: N801
    """Draws from numpy's generator, which nobody seeds."""

    def forward(self, x: Tensor) -> Tensor:
        np.random.rand()
        return self.output(x.flatten(1))


def cumulative_batchnorm(shape: Shape, classes: int) -> nn.Module:
    return layers(shape, classes, nn.BatchNorm1d(8, momentum=None), nn.ReLU())


def dropout(shape: Shape, classes: int) -> nn.Module:
    return layers(shape, classes, nn.Dropout(0.5))


def in_half(shape: Shape, classes: int) -> nn.Module:
    return plain(shape, classes).half()


def in_double(shape: Shape, classes: int) -> nn.Module:
    return Plain(shape, classes).double()


def weight_norm(shape: Shape, classes: int) -> nn.Module:
    return nn.Sequential(
        nn.Flatten(), parametrizations.weight_norm(nn.Linear(math.prod(shape), classes))
    )


def spectral_norm(shape: Shape, classes: int) -> nn.Module:
    return nn.Sequential(
        nn.Flatten(), parametrizations.spectral_norm(nn.Linear(math.prod(shape), classes))
    )


def one_layer_twice(shape: Shape, classes: int) -> nn.Module:
    shared = nn.Linear(8, 8)
    return layers(shape, classes, shared, nn.ReLU(), shared)


def tied(shape: Shape, classes: int) -> nn.Module:
    one, other = nn.Linear(8, 8), nn.Linear(8, 8)
    other.weight = one.weight
    return layers(shape, classes, one, nn.ReLU(), other)


def frozen_first(shape: Shape, classes: int) -> nn.Module:
    module = layers(shape, classes, nn.ReLU())
    module[1].requires_grad_(requires_grad=False)
    return module


def lazy(shape: Shape, classes: int) -> nn.Module:
    return nn.Sequential(
        nn.Flatten(), nn.LazyLinear(8), nn.LazyBatchNorm1d(), nn.ReLU(), nn.LazyLinear(classes)
    )


WORKING = (
    assigned_buffer, passed_on, on_a_graph, clamped, integer_parameter, bool_parameter, counts,
    counts_evaluation, alters_inputs, numpy_noise, cumulative_batchnorm, dropout, in_half,
    in_double, weight_norm, spectral_norm, one_layer_twice, tied, frozen_first, lazy,
)  # fmt: skip


# What is refused


class complex_parameter(Plain):  # noqa: N801
    def add(self) -> None:
        self.filter = nn.Parameter(torch.randn(self.features // 2 + 1, dtype=torch.cfloat))


class complex_buffer(Plain):  # noqa: N801
    def add(self) -> None:
        self.register_buffer("filter", torch.randn(3, dtype=torch.cfloat))


class half_on_meta(Plain):  # noqa: N801
    def add(self) -> None:
        self.other = nn.Linear(3, 3, device="meta")


class no_gradient(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1)).detach()


class fails_in_training(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            raise RuntimeError("this model cannot be trained\nsecond line")
        return self.output(x.flatten(1))


class exits_in_training(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            raise SystemExit(3)
        return self.output(x.flatten(1))


class _NoWayBack(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, x: Tensor) -> Tensor:
        return x.clone()

    @staticmethod
    def backward(ctx: Any, *gradients: Any) -> Any:
        raise ValueError("no way back\nsecond line")


class fails_in_backward(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Any:
        return _NoWayBack.apply(self.output(x.flatten(1)))


class fails_for_one(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Any:
        if self.training and len(x) == 1:
            raise ValueError("expected more than 1 value")
        return self.output(x.flatten(1))


class pair_in_training(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Any:
        logits = self.output(x.flatten(1))
        return {"first": logits, "second": logits} if self.training else logits


class other_shape_in_training(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Any:
        logits = self.output(x.flatten(1))
        return logits[:, :-1] if self.training else logits


class squeezes(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1)).squeeze()


class resizes(Plain):  # noqa: N801
    def add(self) -> None:
        self.register_buffer("seen", torch.zeros(3))

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            self.seen = torch.cat([self.seen, torch.ones(1)])
        return self.output(x.flatten(1))


class resizes_integers(resizes):  # noqa: N801
    def add(self) -> None:
        self.register_buffer("seen", torch.zeros(3, dtype=torch.int64))


class makes_a_buffer(Plain):  # noqa: N801
    def add(self) -> None:
        self.register_buffer("mean", None)

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            self.mean = x.mean(0)
        return self.output(x.flatten(1))


class replaces_a_parameter(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            self.output.weight = nn.Parameter(self.output.weight.detach() * 0.9)
        return self.output(x.flatten(1))


class forgets_gradients(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        self.zero_grad()
        return self.output(x.flatten(1))


class infinite_mean(Plain):  # noqa: N801
    def add(self) -> None:
        self.norm = nn.BatchNorm1d(3, affine=False)
        self.norm.running_mean.fill_(-torch.inf)


class shares_memory(Plain):  # noqa: N801
    def add(self) -> None:
        self.other = nn.Linear(self.features, self.classes)
        self.other.weight = nn.Parameter(self.output.weight.data)


class logarithm(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1).log())


class root(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return (self.output(x.flatten(1)) * 0).sqrt()


class exponential(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1)) + x.flatten(1).exp().sum(1, keepdim=True)


class whole_numbers(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1)).long()


def on_meta_device(shape: Shape, classes: int) -> nn.Module:
    with torch.device("meta"):
        return plain(shape, classes)


def starts_with_nan(shape: Shape, classes: int) -> nn.Module:
    module = Plain(shape, classes)
    module.output.bias.data[:] = torch.nan
    return module


def all_frozen(shape: Shape, classes: int) -> nn.Module:
    return plain(shape, classes).requires_grad_(requires_grad=False)


def ends_the_process(shape: Shape, classes: int) -> nn.Module:
    raise SystemExit(3)


def fails(shape: Shape, classes: int) -> nn.Module:
    raise ValueError("first line\nsecond line")


_made = itertools.count(1)


def another_each_time(shape: Shape, classes: int) -> nn.Module:
    """The integers are another order every time it is called."""
    module = integer_parameter(shape, classes)
    module.order.data = module.order.data.roll(next(_made))
    return module


class keeps_an_attribute(Plain):  # noqa: N801
    """A running mean that is no buffer."""

    def add(self) -> None:
        self.centre = torch.zeros(self.features)

    def forward(self, x: Tensor) -> Tensor:
        x = x.flatten(1)
        if self.training:
            self.centre = 0.9 * self.centre + 0.1 * x.detach().mean(0)
        return self.output(x - self.centre)


class gives_an_array(Plain):  # noqa: N801
    def forward(self, x: Tensor) -> Any:
        return self.output(x.flatten(1)).detach().numpy()


class draws_from_numpy(Plain):  # noqa: N801
    """Initial weights of numpy's generator, which is seeded, too."""

    def add(self) -> None:
        drawn = np.random.normal(size=(self.classes, self.features))
        self.output.weight.data = torch.tensor(drawn * random.random(), dtype=torch.float32)


class unseeded_mask(Plain):  # noqa: N801
    """A mask that is no part of the vector, drawn anew at every call of the factory."""

    def add(self) -> None:
        self.mask = torch.tensor(np.random.default_rng().random(self.features) < 0.5)

    def forward(self, x: Tensor) -> Tensor:
        return self.output(x.flatten(1) * self.mask)


_LOADED = nn.Linear(8, 8)


def loaded_once(shape: Shape, classes: int) -> nn.Module:
    """One of its layers is the same at every call."""
    return layers(shape, classes, _LOADED)


REFUSED: dict[Any, tuple[str, str]] = {
    keeps_an_attribute: ("training changes attributes of the model", "register_buffer"),
    gives_an_array: ("the model gives ndarray for two inputs", "return a tensor"),
    complex_parameter: ("tensor filter is complex", "view_as_complex"),
    complex_buffer: ("tensor filter is complex", "view_as_complex"),
    on_meta_device: ("1.weight is on the meta device", "cpu"),
    half_on_meta: ("other.weight is on the meta device", "cpu"),
    no_gradient: ("the output of the model has no gradient", "detach"),
    fails_in_training: ("cannot be trained: RuntimeError: this model cannot be trained", ""),
    exits_in_training: ("cannot be trained: SystemExit: 3", ""),
    fails_in_backward: ("cannot be trained: ValueError: no way back", ""),
    fails_for_one: ("ValueError: expected more than 1 value", "is of 1: change training.batch"),
    pair_in_training: ("the model gives dict for 10 inputs in training", "the key logits"),
    other_shape_in_training: (r"the model gives \(10, 9\) for 10 inputs in training", "10 outputs"),
    squeezes: (r"the model gives \(10,\) for one input", "squeeze"),
    resizes: ("makes or changes its tensor seen in training", "__init__"),
    resizes_integers: ("makes or changes its tensor seen in training", "__init__"),
    makes_a_buffer: ("makes or changes its tensor mean in training", "__init__"),
    replaces_a_parameter: ("replaces its parameter output.weight", "in place"),
    forgets_gradients: ("replaces the gradient of its parameter output.weight", "zero_grad"),
    infinite_mean: ("values in norm.running_mean that are not finite", "persistent=False"),
    shares_memory: ("output.weight and other.weight share memory", "one parameter"),
    logarithm: ("loss of the first batch is not finite: its inputs range from 0 to 1", "logarithm"),
    root: ("gradient of output.weight in the first batch is not finite", "root"),
    whole_numbers: ("gives torch.int64 in training|gives torch.int64", ""),
    starts_with_nan: ("starts with values in output.bias that are not finite", "factory"),
    all_frozen: ("no parameters to train", ""),
    ends_the_process: ("factory failed: SystemExit: 3", ""),
    fails: ("factory failed: ValueError: first line", ""),
}
"""What the message and the hint say of each."""
