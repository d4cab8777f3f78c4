"""Torch's usual layers in training mode, with their gradients written out in numpy.

A layer takes x [*shape, m], with the samples last: a convolution is then one product, and a
channel is one row. It returns its outputs, and the function that takes the gradient by these.
A layer may overwrite x, which keeps its arrays in the cache; so that function serves only once.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn

from peer.data.dataset.dataset import Array

Backward = Callable[[Array], Array]
Sizes = tuple[int, ...]


class Layer(NamedTuple):
    """A torch `module`, and by name the `values` of its tensors and the memory into which a
    backward pass writes their `gradients`. Nothing needs the gradient by the inputs of the layer
    that `is_first` to be trained."""

    module: Any
    values: dict[str, Array]
    gradients: dict[str, Array]
    is_first: bool


def _linear(layer: Layer, x: Array) -> tuple[Array, Backward]:
    weight = layer.values["weight"].reshape(-1, len(x))
    y = weight @ x
    if "bias" in layer.values:
        y += layer.values["bias"][:, None]

    def backward(dy: Array) -> Array:
        np.matmul(dy, x.T, out=layer.gradients["weight"].reshape(weight.shape))
        if "bias" in layer.values:
            np.einsum("ij->i", dy, out=layer.gradients["bias"])
        return dy if layer.is_first else weight.T @ dy

    return y, backward


def _convolution(layer: Layer, x: Array) -> tuple[Array, Backward]:
    own = layer.module
    places, inner, windows = _windows(x.shape[1:-1], *_geometry(own))
    padded = x
    if any(own.padding):
        sizes = (size + 2 * more for size, more in zip(x.shape[1:], own.padding, strict=False))
        padded = np.zeros((len(x), *sizes, x.shape[-1]), np.float32)
        padded[inner] = x
    patches = padded.reshape(len(x), -1, x.shape[-1]).take(places, axis=1)
    y, to_patches = _linear(layer, patches.reshape(len(x) * len(places), -1))

    def backward(dy: Array) -> Array:
        by_patches = to_patches(dy.reshape(y.shape))
        if layer.is_first:
            return dy
        dx = np.zeros(padded.shape, np.float32)
        for window, part in zip(
            windows, by_patches.reshape(patches.shape).swapaxes(0, 1), strict=True
        ):
            dx[window] += part
        return dx[inner]

    return y.reshape(-1, *patches.shape[2:]), backward


def places_of(convolution: Any, sizes: Sizes) -> Array:
    """Return the places [weights, *outputs] that a kernel meets in a channel of some sizes."""
    return _windows(sizes, *_geometry(convolution))[0]


def _geometry(own: Any) -> tuple[Sizes, Sizes, Sizes, Sizes]:
    return own.kernel_size, own.stride, own.padding, own.dilation


@lru_cache
def _windows(
    sizes: Sizes, kernel: Sizes, stride: Sizes, padding: Sizes, dilation: Sizes
) -> tuple[Array, tuple[slice, ...], list[tuple[slice, ...]]]:
    """Return what each weight of a kernel meets in a padded channel as flat places [weights,
    *outputs], the slices of the inputs without their padding, and those of each weight."""
    padded = np.add(sizes, 2 * np.array(padding))
    reach = (padded - (np.array(kernel) - 1) * dilation).clip(0)
    starts = np.array([*itertools.product(*map(range, kernel))]) * dilation
    windows = [(slice(None), *map(slice, start, start + reach, stride)) for start in starts]
    numbers = np.arange(padded.prod()).reshape(1, *padded)
    inner = (slice(None), *map(slice, padding, padded - padding))
    return np.concatenate([numbers[window] for window in windows]), inner, windows


def _batch_norm(layer: Layer, x: Array) -> tuple[Array, Backward]:
    values, momentum = layer.values, layer.module.momentum
    rows = x.reshape(len(x), -1)
    count = rows.shape[1]
    mean = np.einsum("ij->i", rows) / count
    centred = np.subtract(rows, mean[:, None], out=rows)
    variance = np.einsum("ij,ij->i", centred, centred) / count
    inverse = (variance + layer.module.eps) ** -0.5
    scale = (values["weight"] * inverse)[:, None]
    y = centred * scale
    y += values["bias"][:, None]
    values["running_mean"] += momentum * (mean - values["running_mean"])
    values["running_var"] += momentum * (variance * (count / (count - 1)) - values["running_var"])
    values["num_batches_tracked"] += 1

    def backward(dy: Array) -> Array:
        dy = dy.reshape(rows.shape)
        by_bias = np.einsum("ij->i", dy, out=layer.gradients["bias"])
        along = np.einsum("ij,ij->i", dy, centred)
        by_weight = np.multiply(along, inverse, out=layer.gradients["weight"])
        dx: Array = np.multiply(centred, (by_weight * inverse / -count)[:, None], out=centred)
        dx += dy
        dx -= (by_bias / count)[:, None]
        dx *= scale
        return dx.reshape(x.shape)

    return y.reshape(x.shape), backward


def _relu(_: Layer, x: Array) -> tuple[Array, Backward]:
    factors = (x > 0).astype(np.float32)
    x *= factors
    return x, lambda dy: np.multiply(dy, factors, out=factors)


def _dropout(layer: Layer, x: Array) -> tuple[Array, Backward]:
    """Torch draws the mask, as it would for the layer itself."""
    mask = nn.functional.dropout(torch.ones(x.shape[-1], *x.shape[:-1]), layer.module.p)
    factors = np.moveaxis(mask.numpy(), 0, -1)
    return x * factors, lambda dy: dy * factors


def _flatten(_: Layer, x: Array) -> tuple[Array, Backward]:
    return x.reshape(-1, x.shape[-1]), lambda dy: dy.reshape(x.shape)


def _mean(_: Layer, x: Array) -> tuple[Array, Backward]:
    axes = tuple(range(1, x.ndim - 1))
    count = x[0, ..., 0].size
    y = x.sum(axis=axes, keepdims=True) / count
    return y, lambda dy: np.broadcast_to(dy / count, x.shape)


def evaluated(layer: Layer, x: Array, *, is_measuring: bool) -> Array:
    """Return a layer's outputs in evaluation mode. A BatchNorm that `is_measuring` takes the
    statistics of x, and does not keep them."""
    values = layer.values
    if isinstance(layer.module, nn.Dropout):
        return x
    if "running_mean" not in values:
        return KINDS[type(layer.module)].forward(layer, x)[0]
    rows = x.reshape(len(x), -1)
    rows -= (rows.mean(axis=1) if is_measuring else values["running_mean"])[:, None]
    variance = np.square(rows).mean(axis=1) if is_measuring else values["running_var"]
    rows *= (values["weight"] / np.sqrt(variance + layer.module.eps))[:, None]
    rows += values["bias"][:, None]
    return rows.reshape(x.shape)


class Kind(NamedTuple):
    """A class of layers: its `forward` pass, the numbers of `axes` of the batches that it takes,
    and whether it `covers` a torch module's settings."""

    forward: Callable[[Layer, Array], tuple[Array, Backward]]
    axes: Sizes = (2, 3, 4)
    covers: Callable[[Any], bool] = lambda _: True


def _is_usual_convolution(own: Any) -> bool:
    return own.groups == 1 and own.padding_mode == "zeros" and not isinstance(own.padding, str)


def _is_usual_norm(own: Any) -> bool:
    return own.bias is not None and own.track_running_stats and own.momentum is not None


KINDS: dict[type[nn.Module], Kind] = {
    nn.Linear: Kind(_linear, (2,)),
    nn.Conv1d: Kind(_convolution, (3,), _is_usual_convolution),
    nn.Conv2d: Kind(_convolution, (4,), _is_usual_convolution),
    nn.BatchNorm1d: Kind(_batch_norm, (2, 3), _is_usual_norm),
    nn.BatchNorm2d: Kind(_batch_norm, (4,), _is_usual_norm),
    nn.ReLU: Kind(_relu),
    nn.Dropout: Kind(_dropout),
    nn.Flatten: Kind(_flatten, covers=lambda own: (own.start_dim, own.end_dim) == (1, -1)),
    nn.AdaptiveAvgPool1d: Kind(_mean, (3,), lambda own: own.output_size in (1, (1,))),
    nn.AdaptiveAvgPool2d: Kind(_mean, (4,), lambda own: own.output_size in (1, (1, 1))),
}
