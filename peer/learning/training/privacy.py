"""Local training with differential privacy: DP-SGD and its accountant.

Abadi et al., "Deep Learning with Differential Privacy" (2016), algorithm 1: every sample of a batch
drawn by Poisson sampling has its gradient clipped to norm C, and Gaussian noise of standard
deviation sigma C is added to their sum. Two data sets are neighbours here when one has a sample
more. Gradients by sample and the accounting (Mironov's Renyi differential privacy) are Opacus's.

Which samples are drawn must be as secret as the noise: otherwise the plan's seed, which everybody
knows, undoes both. They come from the operating system's generator.
"""

from __future__ import annotations

import math
import warnings
from collections.abc import Iterable, Iterator
from functools import partial
from typing import NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import nn

from peer.base.user_code import user_code_errors
from peer.errors import UserError
from peer.learning.modules.calling import PLAIN, Caller, Given, first_tensor
from peer.learning.training.budget import Budget
from peer.learning.training.optimisation import Loss
from peer.learning.training.secret_draws import Uniform, normal, repeatable_uniform, system_uniform
from peer.learning.trial import not_finite
from peer.plan import Plan

UNTRAINABLE = (
    "privacy: the model cannot be trained by DP-SGD",
    "Opacus must see what every layer makes of each sample: no inplace=True, no EmbeddingBag",
)
"""What is said of a model that is not for DP-SGD, and the hint."""


class Sampling(NamedTuple):
    """How a round draws: each of N samples with probability `rate` (q), in each of `steps`."""

    rate: float
    steps: int

    @classmethod
    def of(cls, plan: Plan, samples: int) -> Sampling:
        """Return what draws `training.batch` of `samples` at a mean, for the plan's steps or
        until it has drawn E times all of them."""
        batch = min(plan.training.batch, samples)
        steps = plan.training.steps or plan.training.epochs * math.ceil(samples / batch)
        return cls(batch / samples, steps)


class PrivateSgd:
    """Draws the batches of a peer's rounds and returns their noisy gradients.

    Raises UserError when a module's samples cannot be told apart (BatchNorm mixes them).
    """

    def __init__(
        self,
        module: nn.Module,
        plan: Plan,
        index: int,
        samples: int,
        loss: Loss | None = None,
        *,
        caller: Caller = PLAIN,
    ) -> None:
        from opacus import GradSampleModule
        from opacus.validators import ModuleValidator

        # That inputs need no gradient is as it should be.
        warnings.filterwarnings("ignore", message="Full backward hook is firing")
        module.train()  # as Opacus wants to see it
        with user_code_errors(*UNTRAINABLE), warnings.catch_warnings():
            warnings.simplefilter("ignore")
            for error in ModuleValidator.validate(module, strict=False):
                reason = str(error).strip().partition("\n")[0].partition(". ")[0]
                reason = reason.replace("We do not support", "Opacus does not support")
                raise UserError(f"{UNTRAINABLE[0]}: {reason}", _hint(reason))
            self._module = GradSampleModule(module, loss_reduction="sum")
        self._call = partial(caller, module)  # Opacus watches it through hooks
        self._trained = [p for p in module.parameters() if p.requires_grad]
        self._plan, self._index, self._samples = plan, index, samples
        self._loss = loss or Loss()
        self._sampling = Sampling.of(plan, samples)
        self._uniform: Uniform = system_uniform

    def begin(self, t: int, budget: Budget) -> bool:
        """Begin round t and return whether the budget allows it; then it is booked."""
        if self._plan.privacy.repeatable:
            self._uniform = repeatable_uniform(self._plan.seed, self._index, t)
        return budget.spend(*self._sampling)

    def batches(self) -> Iterator[npt.NDArray[np.int64]]:
        """Yield the samples of each step: any number of them, none too."""
        for _ in range(self._sampling.steps):
            yield np.flatnonzero(self._uniform(self._samples) < self._sampling.rate)

    def gradient_of(self, parts: Iterable[tuple[Given, torch.Tensor]]) -> torch.Tensor:
        """Return the noisy mean gradient [trainable] of a batch in any number of parts (x, y).

        (sum_i g_i min(1, C / ||g_i||) + sigma C N(0, I)) / (q N): what it is divided by is the mean
        size of a batch, since its own would tell of the data.
        """
        privacy = self._plan.privacy
        assert privacy.noise is not None
        total = self._trained[0].new_zeros(sum(p.numel() for p in self._trained))
        for x, y in parts:
            if len(y):
                total += self._clipped_sum(x, y)
        noise = standard_normal(self._uniform, len(total)).to(total.device)
        total.add_(noise, alpha=privacy.noise * privacy.clip)
        return total.div_(self._sampling.rate * self._samples)

    def clear(self) -> None:
        """Forget the gradients of the batch before."""
        self._module.zero_grad(set_to_none=True)

    def check_gradients(self, x: Given, y: torch.Tensor) -> None:
        """After a backward pass of the sum of losses of x [m, *shape] and y [m]: raise UserError
        unless the gradients by sample add up to the plain one, and depend on their sample alone.

        Otherwise something that no hook of Opacus sees takes part, or samples are mixed: then what
        is clipped is not what a sample contributes, and epsilon means nothing.
        """
        names = {id(p): name for name, p in self._module.named_parameters()}
        first = []
        for p in self._trained:
            name = names[id(p)].removeprefix("_module.")
            plain = torch.zeros_like(p) if p.grad is None else p.grad
            parts = _by_sample(p, len(y))
            if not bool(torch.isfinite(parts).all()):
                raise not_finite(f"the gradient of {name} in the first batch", first_tensor(x))
            if not _alike(parts.sum(dim=0), plain.flatten()):
                raise UserError(
                    f"{UNTRAINABLE[0]}: the gradients of {name} by sample do not add up",
                    "a weight must be used by its own layer's forward alone",
                )
            first.append(parts[0].clone())
        self.clear()
        before = _generator_state(y.device)
        loss = self._loss(self._call(x[:1]), y[:1], reduction="sum")
        drawn = not torch.equal(before, _generator_state(y.device))
        loss.backward()  # type: ignore[no-untyped-call]
        alone = torch.cat([_by_sample(p, 1)[0] for p in self._trained])
        self.clear()
        if not drawn and not _alike(alone, torch.cat(first)):
            raise UserError(
                f"{UNTRAINABLE[0]}: what it computes of a sample depends on others",
                "GroupNorm or LayerNorm do what BatchNorm does, sample by sample",
            )

    def _clipped_sum(self, x: Given, y: torch.Tensor) -> torch.Tensor:
        self.clear()
        loss = self._loss(self._call(x), y, reduction="sum")
        loss.backward()  # type: ignore[no-untyped-call]
        parts = [_by_sample(p, len(y)) for p in self._trained]
        self.clear()
        norms = torch.linalg.vector_norm(
            torch.stack([torch.linalg.vector_norm(part, dim=1) for part in parts]), dim=0
        )
        kept = (self._plan.privacy.clip / norms.clamp(min=1e-12)).clamp(max=1.0)
        return torch.cat([kept @ part for part in parts])


def _by_sample(p: nn.Parameter, count: int) -> torch.Tensor:
    """Return a parameter's gradient by sample [count, values]: zeros where it was not used."""
    found = getattr(p, "grad_sample", None)
    return p.new_zeros(count, p.numel()) if found is None else found.detach().flatten(1)


def _generator_state(device: torch.device) -> torch.Tensor:
    """Return the state of what modules on a device draw from."""
    if device.type == "cpu":
        return torch.get_rng_state()
    return (torch.cuda if device.type == "cuda" else torch.mps).get_rng_state(device)  # type: ignore[no-any-return]


def _alike(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Tell whether two gradients differ by no more than their rounding."""
    scale = float(torch.maximum(one.norm(), other.norm()))
    return float((one - other).norm()) <= 1e-3 * scale + 1e-6


def _hint(reason: str) -> str:
    """Return what to do about a layer that Opacus refuses."""
    if "BatchNorm" in reason:
        return "GroupNorm or LayerNorm do what BatchNorm does, sample by sample"
    if "MultiheadAttention" in reason:
        return "opacus.layers.DPMultiheadAttention does the same"
    for kind in ("LSTM", "GRU", "RNN"):
        if f"nn.{kind} " in reason:
            return f"opacus.layers.DP{kind} does the same, in a model of your own"
    if "running" in reason:
        return "make the layer with track_running_stats=False"
    return UNTRAINABLE[1]


def standard_normal(uniform: Uniform, size: int) -> torch.Tensor:
    """Return so many independent standard normal numbers, float32 [size]."""
    return torch.from_numpy(normal(uniform, size).astype(np.float32))
