"""Keeps a try of the user's code on the CPU, even if that code names the GPU.

A wrong guess at a batch may give an Embedding an index out of range. The CPU raises an error for
that, but after it CUDA refuses every further call of the process.
"""

from __future__ import annotations

import re
from typing import Any

from torch import Tensor, device
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_map

from peer.compute.device import CPU


class OnCpu(TorchFunctionMode):
    """Within this block, each call of torch gets the CPU in place of a GPU, and copies of the
    tensors that lie on one."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = getattr(func, "__name__", "")
        if name == "cuda":
            return args[0].cpu()
        if name in ("__get__", "__set__"):
            return func(*args, **(kwargs or {}))
        args, kwargs = tree_map(_on_cpu, (args, kwargs or {}))
        if type(kwargs.get("device")) is int:
            kwargs["device"] = CPU
        if name == "to":
            args = [CPU if type(argument) is int else argument for argument in args]
        return func(*args, **kwargs)


def _on_cpu(argument: Any) -> Any:
    if isinstance(argument, Tensor):
        return argument if argument.is_cpu or argument.is_meta else argument.cpu()
    is_gpu = isinstance(argument, device | str) and re.fullmatch(
        r"(cuda|mps)(:\d+)?", str(argument)
    )
    return CPU if is_gpu else argument
