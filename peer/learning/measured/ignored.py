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

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.ending.network import Network
from peer.learning.measured.judge import Judge
from peer.learning.measured.measure import Result

Argument = Literal["module", "loader"]
_NOTES: Final[dict[Argument, str]] = {
    "module": "evaluate does not use the module that it gets, so its numbers are not those of "
    "these models, and choose nothing; let it score its first argument",
    "loader": "evaluate does not use the loader that it gets, and may read test data, so it "
    "chooses nothing: no partner, no best round and no final network; let it score its second "
    "argument",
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


class Ignored:
    """Each check runs until it has an answer. `argument` is one that has proved to be ignored."""

    def __init__(self) -> None:
        self.argument: Argument | None = None
        self._answered: set[Argument] = set()

    def is_open(self, argument: Argument) -> bool:
        """Tell whether a check of this argument is still needed."""
        return self.argument is None and argument not in self._answered

    def check_module(
        self, judge: Judge, result: Result, network: Network, initial: Network, loader: Any
    ) -> None:
        """Compare the `result` of a network on a loader with that of the `initial` one."""
        if not math.isfinite(result.merit) or np.array_equal(network.vector, initial.vector):
            return
        self._answered.add("module")
        with suppress(UserError):
            if _ties(result, judge.result(initial, loader)):
                module: Any = _Unusable()
                judge.measure.call(module, loader)
                self._conclude("module", module)

    def check_loader(
        self, judge: Judge, result: Result, network: Network, given: Any, other: Any
    ) -> None:
        """Compare a network's `result` on the `given` loader with that on an `other`, if any."""
        if not math.isfinite(result.merit):
            return
        self._answered.add("loader")
        with suppress(UserError):
            if other is None or _ties(result, judge.result(network, other)):
                loader = _Unusable()
                if isinstance(given, DataLoader):
                    vars(loader).update({name: getattr(given, name, None) for name in _OPTIONS})
                judge.measure.call(judge.module_of(network), loader, is_loader=False)
                self._conclude("loader", loader)

    def _conclude(self, argument: Argument, given: _Unusable) -> None:
        if not given.was_used:
            self.argument = argument
            warn_once(_NOTES[argument])


def _ties(one: Result, other: Result) -> bool:
    """A loader that shuffles changes the last digits of a sum."""
    return math.isclose(one.merit, other.merit, rel_tol=1e-5)
