"""A copy of a user's step that can be tried without a trace in the user's own variables.

A step may count its calls, or make an optimiser at the first one and keep it outside the module.
"""

from __future__ import annotations

import copy
from contextlib import suppress
from functools import partial
from types import CellType, FunctionType, MethodType
from typing import Any

from peer.compute.steps import Step


def with_own_variables(step: Step) -> Step:
    """Return a step with copies of its variables, and of the lists, dicts and sets among them.

    Other objects, and the variables of functions that it calls, are still the user's.
    """
    if isinstance(step, partial):
        keywords = {name: _copied(value) for name, value in step.keywords.items()}
        return partial(with_own_variables(step.func), *map(_copied, step.args), **keywords)
    if isinstance(step, MethodType):
        return MethodType(with_own_variables(step.__func__), _with_own_fields(step.__self__))
    if not isinstance(step, FunctionType):
        return _with_own_fields(step)  # type: ignore[no-any-return]
    names = step.__globals__
    used = {name: _copied(names[name]) for name in step.__code__.co_names if name in names}
    cells = tuple(map(_copied_cell, step.__closure__ or ()))
    defaults = tuple(map(_copied, step.__defaults__ or ()))
    function = FunctionType(step.__code__, names | used, step.__name__, defaults, cells)
    function.__kwdefaults__ = step.__kwdefaults__
    return function


def _copied(value: Any) -> Any:
    return value.copy() if type(value) in (list, dict, set) else value


def _copied_cell(cell: CellType) -> CellType:
    with suppress(ValueError):  # its variable has no value yet
        return CellType(_copied(cell.cell_contents))
    return CellType()


def _with_own_fields(owner: Any) -> Any:
    with suppress(Exception):  # it cannot be copied, or has no dict of its fields
        other = copy.copy(owner)
        vars(other).update({name: _copied(value) for name, value in vars(owner).items()})
        return other
    return owner
