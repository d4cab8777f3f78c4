"""Finds out whether `evaluate` ignores its module or its loader, and uses a global one.

Equal numbers only raise the suspicion, since honest measures tie, too. The proof is that
`evaluate` still returns when that argument is something that cannot be used.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import Any, Final, Literal, NoReturn, Self

import numpy as np
from torch.utils.data import DataLoader

from peer.errors import UserError
from peer.learning.ending.network import Network
from peer.learning.measured.judge import Judge
from peer.learning.measured.measure import Result

Argument = Literal["module", "loader"]
_REFUSALS: Final[dict[Argument, tuple[str, str]]] = {
    "module": (
        "evaluate does not use the module that it gets, so its numbers are not those of the models",
        "let it score its first argument, and no global network",
    ),
    "loader": (
        "evaluate does not use the loader that it gets, so it may choose by test data",
        "let it score its second argument, and no global loader",
    ),
}
_OPTIONS: Final = ("batch_size", "collate_fn", "drop_last", "num_workers", "pin_memory")
"""These attributes of a DataLoader lead to no sample, so reading them is no use of it."""


class _Unusable:
    """Stands in for an argument. It notes each use, since `evaluate` may catch the error."""

    was_used = False

    def _use(self, *_: Any, **__: Any) -> NoReturn:
        self.was_used = True
        raise TypeError("panmesh is checking whether evaluate uses this argument")

    __getattr__ = __call__ = __iter__ = __len__ = __getitem__ = _use

    def __eq__(self, other: object) -> bool:
        """This raises nothing, since a program may keep its arguments in a list or a cache."""
        self.was_used = True
        return self is other

    def __hash__(self) -> int:
        self.was_used = True
        return id(self)

    def _prepare(self, *_: Any, **__: Any) -> Self:
        return self

    eval = train = to = cpu = cuda = zero_grad = _prepare  # none of these scores a module


class ArgumentChecks:
    """Each check runs until its argument has passed, and raises UserError if that is ignored."""

    def __init__(self) -> None:
        self.open: set[Argument] = {"module", "loader"}

    def check_module(
        self, judge: Judge, result: Result, network: Network, initial: Network, loader: Any
    ) -> None:
        """Compare the `result` of a network on a loader with that of the `initial` one."""
        if not math.isfinite(result.merit) or np.array_equal(network.vector, initial.vector):
            return
        is_ignored = False
        with suppress(UserError):
            if _ties(result, judge.result(initial, loader)):
                module: Any = _Unusable()
                judge.measure.call(module, loader)
                is_ignored = not module.was_used
        self._conclude("module", is_ignored=is_ignored)

    def check_loader(
        self, judge: Judge, result: Result, network: Network, given: Any, other: Any
    ) -> None:
        """Compare a network's `result` on the `given` loader with that on an `other`, if any."""
        if not math.isfinite(result.merit):
            return
        is_ignored = False
        with suppress(UserError):
            if other is None or _ties(result, judge.result(network, other)):
                loader = _Unusable()
                if isinstance(given, DataLoader):
                    vars(loader).update({name: getattr(given, name, None) for name in _OPTIONS})
                judge.measure.call(judge.module_of(network), loader, is_loader=False)
                is_ignored = not loader.was_used
        self._conclude("loader", is_ignored=is_ignored)

    def _conclude(self, argument: Argument, *, is_ignored: bool) -> None:
        if is_ignored:
            raise UserError(*_REFUSALS[argument])
        self.open.discard(argument)


def _ties(one: Result, other: Result) -> bool:
    """A loader that shuffles changes the last digits of a sum."""
    return math.isclose(one.merit, other.merit, rel_tol=1e-5)
