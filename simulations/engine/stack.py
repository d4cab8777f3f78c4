"""A model of c clients as a stack of layers, and how a torch module is translated into one."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from peer.learning.learner import Manifest
from simulations.engine.layers import (
    BatchNorm,
    Cast,
    Context,
    Conv2d,
    Dropout,
    Flatten,
    Layer,
    Linear,
    MaxPool2d,
    Parameter,
    Product,
    ReLU,
    Shape,
)
from simulations.engine.plainness import is_hooked, only_chains


class NotStackableError(Exception):
    """A module that these layers cannot express; says why. Another path trains it."""


class Stack:
    """A model of c clients: `bind` rows, then `forward`, then `backward`.

    `images` says whether inputs are image batches or vectors (see `layers`), `dtype` in
    which precision; `alike_sizes`, whether the clients of a chunk must have batches of one size;
    `draws`, whether training needs generators; `shares_images`, whether clients that are evaluated
    on the same images can take them as one client's batch; `fewest`, how many clients a chunk
    should have, however large their activations are.
    """

    def __init__(self, layers: Sequence[Layer], *, images: bool) -> None:
        self._layers = list(layers)
        self.images = images
        self.dtype = _given(layers)
        self.alike_sizes = any(layer.alike_sizes for layer in self._layers)
        self.draws = any(isinstance(layer, Dropout) for layer in self._layers)
        first = self._layers[0]
        self.shares_images = isinstance(first, Conv2d) and first.groups == 1
        # One client's narrow convolutions and their poolings leave most of a vector unused.
        self.fewest = 1
        if any(isinstance(layer, Conv2d) and not layer.wide for layer in self._layers):
            self.fewest = 2
        self._first = next(i for i, layer in enumerate(self._layers) if layer.parametric)

    def bind(self, rows: Tensor, velocity: Tensor | None = None) -> None:
        """Work on the models `rows` [c, e]; training needs their velocity [c, trainable]."""
        for layer in self._layers:
            layer.bind(rows, velocity)

    def forward(self, x: Tensor, context: Context | None = None) -> Tensor:
        """Return the logits [c, b, classes]."""
        for layer in self._layers:
            x = layer.forward(x, context)
        return x

    def backward(self, gradient: Tensor, momentum: float, *, inputs: bool = False) -> Tensor | None:
        """Update the velocities, given the loss's gradient by the logits [c, b, classes].

        Returns the gradient by the inputs, if `inputs`.
        """
        dy: Tensor | None = gradient
        first = 0 if inputs else self._first
        for place in range(len(self._layers) - 1, first - 1, -1):
            assert dy is not None
            dy = self._layers[place].backward(dy, momentum, inputs=inputs or place > first)
        return dy

    def split(self) -> tuple[Shape, Stack] | None:
        """Return the shape of the first layer's weights, and the stack of all later layers.

        None unless that layer is linear, in float32, has a bias, and gets the inputs unchanged.
        """
        first, later = self._layers[self._first], self._layers[self._first + 1 :]
        unchanged = all(isinstance(layer, Flatten) for layer in self._layers[: self._first])
        if not (unchanged and isinstance(first, Linear) and first.biased and not first.rounds):
            return None
        if not any(layer.parametric for layer in later):
            return None
        return first.shape, Stack(later, images=False)


def compose(module: nn.Module, manifest: Manifest, shape: Shape, *, mixed: bool = False) -> Stack:
    """Return the stack that computes what `module` does for inputs [*shape].

    `mixed`: in mixed precision (see `layers`). Raises NotStackableError, which says what
    is in the way.
    """
    starts, start = {}, 0
    for entry in manifest.entries:
        starts[entry.name] = start
        start += entry.size
    if manifest.personal:
        raise NotStackableError("some tensors are personal")
    if any(not parameter.requires_grad for parameter in module.parameters()):
        raise NotStackableError("some parameters are not trained")
    parts = list(_leaves(module, ""))
    tensors = sum(len(list(part.parameters())) for _, part in parts)
    if tensors != len(list(module.parameters())):
        raise NotStackableError("layers share parameters")
    images = len(shape) == 3 and type(_first_shaped(parts)) is not nn.Flatten
    if not images and len(shape) > 1 and type(_first_shaped(parts)) is not nn.Flatten:
        raise NotStackableError(f"inputs of shape {shape} are not flattened first")
    given, layers = shape if images else (math.prod(shape),), []
    for name, part in parts:
        if type(part) is nn.Identity:
            continue
        builder = _BUILDERS.get(type(part))
        if builder is None:
            raise NotStackableError(f"no {type(part).__name__} is trained side by side")
        parameters = {
            key: Parameter(starts[f"{name}{key}"], tuple(tensor.shape))
            for key, tensor in part.state_dict().items()
            if f"{name}{key}" in starts
        }
        layer, given = builder(part, parameters, given)
        layers.append(layer)
    if len(given) != 1:
        raise NotStackableError("the outputs are not vectors of logits")
    if not any(layer.parametric for layer in layers):
        raise NotStackableError("no layer is trained")
    layers = _pools_first(layers)
    return Stack(_mixed(layers) if mixed else layers, images=images)


def _pools_first(layers: Sequence[Layer]) -> list[Layer]:
    """Return the layers with every pooling before the ReLU that it follows.

    Of a window that is positive somewhere both orders take the same value and send the gradient to
    the same place; of any other both give 0 and send none. There are fewer values after pooling.
    """
    found: list[Layer] = []
    for layer in layers:
        if isinstance(layer, MaxPool2d) and found and isinstance(found[-1], ReLU):
            found.insert(-1, layer)
        else:
            found.append(layer)
    return found


def _mixed(layers: Sequence[Layer]) -> list[Layer]:
    """Return the layers in mixed precision, a `Cast` before each that wants another than is given.

    [choice] The last product stays in float32: logits of eight bits would tie. So do convolutions
    that would be no faster.
    """
    for product in _products(layers)[:-1]:
        product.rounds = not isinstance(product, Conv2d) or product.wide
    given, found = _given(layers), list[Layer]()
    for layer in layers:
        wanted = next(map(_dtype, _products([layer])), given)
        if wanted is not given:
            found.append(Cast(given, wanted))
            given = wanted
        found.append(layer)
    return found


def _products(layers: Sequence[Layer]) -> list[Layer]:
    return [layer for layer in layers if isinstance(layer, Product)]


def _dtype(product: Layer) -> torch.dtype:
    return torch.bfloat16 if product.rounds else torch.float32


def _given(layers: Sequence[Layer]) -> torch.dtype:
    """Return the precision of the inputs: that of the first product."""
    return next(map(_dtype, _products(layers)), torch.float32)


def _first_shaped(parts: Sequence[tuple[str, nn.Module]]) -> nn.Module | None:
    """Return the first layer that cares how its input is laid out."""
    shapeless = (nn.Identity, nn.ReLU)
    return next((part for _, part in parts if type(part) not in shapeless), None)


def _leaves(module: nn.Module, prefix: str) -> Iterator[tuple[str, nn.Module]]:
    """Yield (prefix of its names, layer) of nested `nn.Sequential`s, in order."""
    if is_hooked(module):
        raise NotStackableError("a layer has hooks")
    if not only_chains(module):
        yield prefix, module
        return
    for name, child in module._modules.items():  # named_children has a layer used twice once
        if child is not None:
            yield from _leaves(child, f"{prefix}{name}.")


_Built = tuple[Layer, Shape]
_Parameters = dict[str, Parameter]


def _linear(layer: Any, parameters: _Parameters, shape: Shape) -> _Built:
    _require(len(shape) == 1, "Linear on images")
    return Linear(parameters["weight"], parameters.get("bias")), (layer.out_features,)


def _conv(layer: Any, parameters: _Parameters, shape: Shape) -> _Built:
    _require(len(shape) == 3, "Conv2d on vectors")
    _require(layer.padding_mode == "zeros", f"padding mode {layer.padding_mode}")
    _require(not isinstance(layer.padding, str), "padding by name")
    built = Conv2d(layer, parameters["weight"], parameters.get("bias"))
    return built, _output_shape(layer, shape)


def _pool(layer: Any, _parameters: _Parameters, shape: Shape) -> _Built:
    _require(len(shape) == 3, "MaxPool2d on vectors")
    _require(not layer.return_indices, "MaxPool2d with indices")
    return MaxPool2d(layer), _output_shape(layer, shape)


def _flatten(layer: Any, _parameters: _Parameters, shape: Shape) -> _Built:
    _require((layer.start_dim, layer.end_dim) == (1, -1), "Flatten of some axes only")
    return Flatten(shape), (math.prod(shape),)


def _dropout(layer: Any, _parameters: _Parameters, shape: Shape) -> _Built:
    return Dropout(layer.p, shape), shape


def _relu(_layer: Any, _parameters: _Parameters, shape: Shape) -> _Built:
    return ReLU(), shape


def _batch_norm(layer: Any, parameters: _Parameters, shape: Shape) -> _Built:
    _require(len(shape) == (3 if type(layer) is nn.BatchNorm2d else 1), "BatchNorm on such inputs")
    _require(layer.track_running_stats, "BatchNorm without running statistics")
    _require(layer.momentum is not None, "BatchNorm with a cumulative average")
    names = ["running_mean", "running_var"] + (["weight", "bias"] if layer.affine else [])
    return BatchNorm(layer, [parameters[name] for name in names], shape), shape


def _require(condition: bool, otherwise: str) -> None:
    if not condition:
        raise NotStackableError(otherwise)


def _output_shape(layer: nn.Module, shape: Shape) -> Shape:
    with torch.no_grad():
        parameter = next(layer.parameters(), torch.empty(0))
        return tuple(layer(parameter.new_zeros(1, *shape)).shape[1:])


_BUILDERS: dict[type[nn.Module], Callable[[Any, _Parameters, Shape], _Built]] = {
    nn.Linear: _linear,
    nn.Conv2d: _conv,
    nn.MaxPool2d: _pool,
    nn.Flatten: _flatten,
    nn.Dropout: _dropout,
    nn.ReLU: _relu,
    nn.BatchNorm1d: _batch_norm,
    nn.BatchNorm2d: _batch_norm,
}
