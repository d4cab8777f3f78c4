"""Which float buffers of a module travel. A buffer can hold samples, as a replay memory does."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from fnmatch import fnmatchcase

from torch import nn
from torch.nn.utils.parametrizations import _SpectralNorm

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.errors import UserError
from peer.learning.modules.layer_groups import normalises


def travelling(module: nn.Module, buffers: Collection[str], patterns: Sequence[str]) -> set[str]:
    """Return those of a module's `buffers` that are a normalisation's statistics, or that one of
    the `patterns` names by itself or by its layer."""
    layers = dict(module.named_modules(remove_duplicate=False))
    return {
        name
        for name in buffers
        if _is_statistic(layers[name.rpartition(".")[0]], name.rpartition(".")[2])
        or any(_names(pattern, name) for pattern in patterns)
    }


def tell_of_buffers(module: nn.Module, staying: Collection[str], patterns: Sequence[str]) -> None:
    """Say which float buffers stay at the site. Raises UserError for a pattern that names none."""
    untrained = (name for name, own in module.named_parameters() if not own.requires_grad)
    names = [*(name for name, _ in module.named_buffers()), *untrained]
    for pattern in patterns:
        if pattern != "*" and not any(_names(pattern, name) for name in names):
            there = f"there are {shown(names)}" if names else "it has none"
            raise UserError(f"training.buffers: {pattern!r} names no buffer of the model", there)
    floats = dict([*module.named_buffers(), *module.named_parameters()])
    staying = [name for name in staying if floats[name].is_floating_point()]
    if told := [name for name in staying if not floats[name].isinf().any()]:  # a mask is none
        warn_once(
            f"the module's buffers {shown(told)} stay at each site, since a buffer can hold "
            "samples; to average one, name it in the plan's training.buffers"
        )


def _names(pattern: str, name: str) -> bool:
    return fnmatchcase(name, pattern) or fnmatchcase(name, f"{pattern}.*")


def _is_statistic(layer: nn.Module, key: str) -> bool:
    """Spectral normalisation keeps singular vectors, which follow from the weights alone."""
    stem, _, vector = key.rpartition("_")
    is_singular = vector in ("u", "v") and f"{stem}_orig" in layer._parameters
    if is_singular or isinstance(layer, _SpectralNorm):
        return True
    return key.startswith("running_") and normalises(layer)
