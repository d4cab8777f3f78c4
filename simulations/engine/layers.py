"""Layers of c models at once, with backward passes written by hand.

A chunk of c clients shares every operation: their vectors are [c, b, f], a batch of b for each. An
image batch is [b, c * C, H, W] in channels-last memory, the channels of client after client, so
that a grouped convolution, a pooling or a batch normalisation of all clients is one call, and for
c = 1 is the plain one. The parameters are views of the clients' flat rows (the layout of
`peer.learning.learner.Manifest`), and a backward pass adds gradients to mu times the velocity
directly. Whoever adds a layer: one class, a line in `stack._BUILDERS`, and one in the tests.

In mixed precision (Micikevicius et al. 2018) products and convolutions take, and activations are,
bfloat16; parameters, velocities, statistics and the output layer are float32. Its exponents are
those of float32, so that no loss needs scaling.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn
from typing_extensions import override

from simulations.engine.products import add_outer, linear

Shape = tuple[int, ...]

_WIDE = 32
"""Output channels of a convolution from which on bfloat16 pays: those of one vector of AVX-512.

Measured: of the cnn's layers it takes half the time, of lenet's (6 and 16) up to twice as much."""

_aten = torch.ops.aten


@dataclass
class Context:
    """What a training pass needs beside its inputs.

    `sizes`: how many of the b samples are real, per client; the rest is padding that no loss
    counts. `generators`: one per client, for dropout.
    """

    sizes: Sequence[int]
    generators: Sequence[torch.Generator]


class Layer:
    """One layer of c clients.

    `bind` gives it the clients' rows; `forward` with a context is a training pass and keeps what
    `backward` needs. No method changes its input. Without parameters, `bind` has nothing to do.
    """

    parametric = False
    rounds = False
    """Whether its products take bfloat16; the models decide, by `compose`."""
    alike_sizes = False
    """Whether the clients of a chunk must have batches of one size (padding would count)."""

    def bind(self, rows: Tensor, velocity: Tensor | None) -> None:
        """Take the parameters from `rows` [c, e] and the velocities from [c, trainable]."""

    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return the layer's output; evaluation mode without a context."""
        raise NotImplementedError

    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Return the loss's gradient by the input, if `inputs`, given that by the output.

        Velocities become momentum * velocity + gradient; a momentum of 0 overwrites them.
        A layer without parameters is only asked with `inputs`.
        """
        raise NotImplementedError


@dataclass
class Parameter:
    """A tensor of the model: where it lies in a client's row, and its views in the chunk."""

    start: int
    shape: Shape
    value: Tensor = field(init=False)
    velocity: Tensor = field(init=False)

    def bind(self, rows: Tensor, velocity: Tensor | None) -> None:
        self.value = self._view(rows)
        if velocity is not None:
            self.velocity = self._view(velocity)

    def accumulate(self, gradient: Tensor, momentum: float) -> None:
        """velocity <- momentum * velocity + gradient [c, *shape, in any split of the axes]."""
        gradient = gradient.reshape(self.velocity.shape)
        if not momentum:
            self.velocity.copy_(gradient)
        else:
            torch.add(gradient, self.velocity, alpha=momentum, out=self.velocity)

    def operand(self, *, rounded: bool) -> Tensor:
        """Return what products take: the value, or its rounding.

        A rounding is contiguous: of rows of a matrix, products would make such a copy once more.
        """
        return self.value.bfloat16() if rounded else self.value

    def _view(self, rows: Tensor) -> Tensor:
        stop = self.start + math.prod(self.shape)
        return rows[:, self.start : stop].view(len(rows), *self.shape)


class Product(Layer):
    """A layer that multiplies by a weight of `shape`, and adds a bias if it is `biased`."""

    parametric = True

    def __init__(self, weight: Parameter, bias: Parameter | None) -> None:
        self._weight, self._bias = weight, bias
        self.shape, self.biased = weight.shape, bias is not None

    @override
    def bind(self, rows: Tensor, velocity: Tensor | None) -> None:
        """Take the views of weight [c, *shape] and bias [c, outputs]."""
        for parameter in filter(None, (self._weight, self._bias)):
            parameter.bind(rows, velocity)


class Linear(Product):
    """[c, b, in] -> [c, b, out], by weights [c, out, in]."""

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return x W^T + b of every client."""
        weight = self._weight.operand(rounded=self.rounds)
        if context is not None:
            self._x, self._w = x, weight
        bias = None if self._bias is None else self._bias.operand(rounded=self.rounds)
        return linear(x, weight, bias)

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Return dy W; the velocities get dy^T x and the sums of dy."""
        dx = linear(dy, self._w.mT) if inputs else None
        if self.rounds:
            self._weight.accumulate(torch.bmm(dy.transpose(1, 2), self._x), momentum)
        else:
            add_outer(self._weight.velocity, dy, self._x, beta=momentum)
        if self._bias is not None:
            self._bias.accumulate(dy.sum(dim=1, dtype=self._bias.velocity.dtype), momentum)
        return dx


class Conv2d(Product):
    """[b, c * C, H, W] -> [b, c * O, H', W'], as one grouped convolution by weights
    [c, O, C / groups, k, k]."""

    def __init__(self, layer: nn.Conv2d, weight: Parameter, bias: Parameter | None) -> None:
        super().__init__(weight, bias)
        self._geometry: tuple[Any, Any, Any] = (layer.stride, layer.padding, layer.dilation)
        self.groups = layer.groups
        self.wide = layer.out_channels // layer.groups >= _WIDE

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return the convolution of every client's channels with its own filters.

        Without groups, x may also be one batch [b, C, H, W] for all clients.
        """
        weight = self._weight.operand(rounded=self.rounds).flatten(0, 1)
        bias = None
        if self._bias is not None:
            bias = self._bias.operand(rounded=self.rounds).reshape(-1)
        groups = x.shape[1] // weight.shape[1]
        if context is not None:
            self._x, self._w = x, weight
        return nn.functional.conv2d(x, weight, bias, *self._geometry, groups)

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """All gradients come from one call, as autograd would make it."""
        dx, dw, db = _aten.convolution_backward(
            dy, self._x, self._w, [len(self._w)] if self.biased else None,
            *self._geometry, False, [0, 0],
            self.groups * len(self._weight.value), [inputs, True, self.biased],
        )  # fmt: skip
        self._weight.accumulate(dw, momentum)
        if self._bias is not None:
            self._bias.accumulate(db, momentum)
        return dx if inputs else None


class ReLU(Layer):
    """max(x, 0)."""

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return x where it is positive."""
        self._y = torch.relu(x)
        return self._y

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """The gradient passes where the output is positive."""
        return _aten.threshold_backward(dy, self._y, 0)  # type: ignore[no-any-return]


class MaxPool2d(Layer):
    """The largest of every window; of equal ones the first, which alone gets the gradient."""

    def __init__(self, layer: nn.MaxPool2d) -> None:
        kernel, stride, padding, dilation = (
            [value, value] if isinstance(value, int) else list(value)
            for value in (layer.kernel_size, layer.stride, layer.padding, layer.dilation)
        )
        self._geometry = (kernel, stride, padding, dilation, layer.ceil_mode)
        self._halves = self._geometry == ([2, 2], [2, 2], [0, 0], [1, 1], False)

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return the maxima; a training pass remembers where they were."""
        if context is None and self._halves:
            # torch finds the places in any case, which takes ten times as long with few channels.
            rows = torch.maximum(x[:, :, :-1:2], x[:, :, 1::2])
            return torch.maximum(rows[..., :-1:2], rows[..., 1::2])
        y, places = _aten.max_pool2d_with_indices(x, *self._geometry)
        if context is not None:
            self._x, self._places = x, places
        return y  # type: ignore[no-any-return]

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Send every gradient to where the maximum was."""
        return _aten.max_pool2d_with_indices_backward(  # type: ignore[no-any-return]
            dy, self._x, *self._geometry, self._places
        )


class Flatten(Layer):
    """[b, c * C, H, W] -> [c, b, C * H * W]; what is flat already stays."""

    def __init__(self, shape: Shape) -> None:
        self._shape = shape
        self._clients = 1

    @override
    def bind(self, rows: Tensor, velocity: Tensor | None) -> None:
        """Only the number of clients matters here."""
        self._clients = len(rows)

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return the clients' features in the order of a module that sees one client."""
        if len(self._shape) == 1:
            return x
        b, c = len(x), self._clients
        return x.reshape(b, c, *self._shape).transpose(0, 1).reshape(c, b, -1)

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Return the gradient in channels-last memory."""
        if len(self._shape) == 1:
            return dy
        c, b = dy.shape[:2]
        return image_batch(dy.view(c, b, *self._shape), dy.dtype)


class Dropout(Layer):
    """Zero with probability p, else divide by 1 - p.

    A client's mask comes from its own generator, one draw a layer and step, sample by sample, in
    the shape that a module would see: where torch draws alike, the masks are those of the device.
    """

    def __init__(self, p: float, shape: Shape) -> None:
        self._p, self._shape = p, shape

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return the masked input; in evaluation mode the input."""
        if context is None:
            return x
        self._noise = None if self._p == 0 else self._draw(x, context)
        return x if self._noise is None else x * self._noise

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Return the gradient behind the same mask."""
        return dy if self._noise is None else dy * self._noise

    def _draw(self, x: Tensor, context: Context) -> Tensor:
        noise = torch.zeros_like(x)
        if self._p == 1:
            return noise
        c = len(context.sizes)
        clients = (
            noise if len(self._shape) == 1 else noise.view(len(x), c, *self._shape).transpose(0, 1)
        )
        for client, size, generator in zip(clients, context.sizes, context.generators, strict=True):
            mask = torch.empty(size, *self._shape, dtype=x.dtype, device=x.device)
            client[:size] = mask.bernoulli_(1 - self._p, generator=generator).div_(1 - self._p)
        return noise


class BatchNorm(Layer):
    """Batch normalisation of c * C channels: every client's own statistics, exactly.

    The running statistics are part of the clients' rows, and a training pass updates them there.
    """

    parametric = True
    alike_sizes = True

    def __init__(
        self, layer: nn.BatchNorm1d | nn.BatchNorm2d, parameters: Sequence[Parameter], shape: Shape
    ) -> None:
        self._mean, self._var, *self._affine = parameters
        self._momentum, self._eps = float(layer.momentum or 0.0), layer.eps
        self._flat = len(shape) == 1

    @override
    def bind(self, rows: Tensor, velocity: Tensor | None) -> None:
        """Take the views of the statistics and of weight and bias, each [c, C]."""
        for statistic in (self._mean, self._var):
            statistic.bind(rows, None)
        for parameter in self._affine:
            parameter.bind(rows, velocity)

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Normalise by the batch's statistics in training, by the running ones otherwise."""
        x = self._channels(x)
        mean, var = (s.value.reshape(-1).clone() for s in (self._mean, self._var))
        weight = self._affine[0].value.reshape(-1) if self._affine else None
        bias = self._affine[1].value.reshape(-1) if self._affine else None
        training = context is not None
        y, saved_mean, saved_scale = torch.native_batch_norm(
            x, weight, bias, mean, var, training, self._momentum, self._eps
        )
        if training:
            self._saved = (x, weight, saved_mean, saved_scale)
            self._mean.value.copy_(mean.view_as(self._mean.value))
            self._var.value.copy_(var.view_as(self._var.value))
        return self._clients(y)

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """All gradients come from one call, as autograd would make it."""
        x, weight, mean, scale = self._saved
        affine = bool(self._affine)
        dx, dw, db = _aten.native_batch_norm_backward(
            self._channels(dy), x, weight, None, None, mean, scale, True, self._eps,
            [inputs, affine, affine],
        )  # fmt: skip
        for parameter, gradient in zip(self._affine, (dw, db), strict=False):
            parameter.accumulate(gradient, momentum)
        return self._clients(dx) if inputs else None

    def _channels(self, x: Tensor) -> Tensor:
        return x.transpose(0, 1).flatten(1) if self._flat else x

    def _clients(self, y: Tensor) -> Tensor:
        return y.view(len(y), *self._mean.value.shape).transpose(0, 1) if self._flat else y


class Cast(Layer):
    """The same values in another precision, where layers of two precisions meet."""

    def __init__(self, given: torch.dtype, wanted: torch.dtype) -> None:
        self._given, self._wanted = given, wanted

    @override
    def forward(self, x: Tensor, context: Context | None) -> Tensor:
        """Return x in the precision of the layers behind."""
        return x.to(self._wanted)

    @override
    def backward(self, dy: Tensor, momentum: float, *, inputs: bool) -> Tensor | None:
        """Return the gradient in the precision of the layers before."""
        return dy.to(self._given)


def image_batch(x: Tensor, dtype: torch.dtype) -> Tensor:
    """Return clients' images [c, b, C, H, W] as one channels-last batch [b, c * C, H, W].

    The memory is laid out first and permuted then, so that it has channels-last strides even for
    one channel, where torch's own conversion leaves those that make it take the slow path.
    """
    # With clients and channels as one axis, the copy takes a quarter of the time.
    pixels = x.transpose(0, 1).flatten(1, 2).permute(0, 2, 3, 1)
    batch = torch.empty(pixels.shape, dtype=x.dtype, device=x.device).copy_(pixels)
    return batch.to(dtype).permute(0, 3, 1, 2)
