"""Tells Flower's own strategies, with their arguments, from code of the app's."""

from __future__ import annotations

import copy
import inspect
import numbers
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from peer.base.user_code import is_of_library

_HARMLESS = frozenset({"__init__", "__repr__", "__str__", "summary", "initialize_parameters"})
"""Methods that run before any reply, or whose result goes only to the log."""
_CONFIGURE = ("configure_train", "configure_fit", "configure_evaluate")
_MAKE_CONFIGS = ("on_fit_config_fn", "on_evaluate_config_fn")
_HEAR_RESULTS = (
    "evaluate_fn",
    "fit_metrics_aggregation_fn",
    "evaluate_metrics_aggregation_fn",
    "train_metrics_aggr_fn",
    "evaluate_metrics_aggr_fn",
)


def is_flowers(thing: Any) -> bool:
    """Tell whether a class or a function is of Flower itself."""
    return str(getattr(thing, "__module__", "")).startswith("flwr.")


def has_own_methods(instance: Any) -> bool:
    """Tell whether the app has replaced or added methods of a strategy, a Server or the like."""
    kind = type(instance)
    of_app = [base for base in kind.__mro__ if not is_flowers(base)]
    added = {
        name
        for base in of_app
        for name, member in vars(base).items()
        if base.__module__ not in ("abc", "builtins", "typing") and inspect.isroutine(member)
    }
    replaced = {name for name in vars(instance) if inspect.isfunction(getattr(kind, name, None))}
    return bool((added | replaced) - _HARMLESS)


def may_react(strategy: Any, arguments: Iterable[Any] = ()) -> bool:
    """Tell whether a function of the app's that hears results can change the configs.

    It can if another function makes them, or if it refers to the strategy or to one of the other
    `arguments` of its `start`.
    """
    given = [getattr(strategy, name, None) for name in _HEAR_RESULTS]
    hearers = [value for value in (*given, *arguments) if callable(value) and not is_flowers(value)]
    makers = [getattr(strategy, name, None) for name in _MAKE_CONFIGS]
    if hearers and any(maker and not _is_ours(maker) for maker in makers):
        return True
    configs = [value for value in arguments if type(value).__name__ == "ConfigRecord"]
    reached = {id(value) for hearer in hearers for value in _referred_to_by(hearer)}
    return any(id(source) in reached for source in (strategy, *configs))


def _is_ours(function: Any) -> bool:
    return str(getattr(function, "__module__", "")).startswith("peer.")


def _referred_to_by(function: Any) -> list[Any]:
    if isinstance(function, partial):
        return [*function.args, *function.keywords.values(), *_referred_to_by(function.func)]
    holder = getattr(function, "__self__", function)
    values = [holder, *getattr(holder, "__dict__", {}).values()]
    with suppress(TypeError, ValueError):  # it is no plain function, or a variable is not set yet
        variables = inspect.getclosurevars(function)
        values += [*variables.nonlocals.values(), *variables.globals.values()]
    return values


@contextmanager
def notes_undone(strategy: Any, withheld: dict[str, None]) -> Iterator[None]:
    """Undo a block's changes of plain attributes, such as a rate or a total, in a strategy and in
    the objects that it holds. Add to `withheld` those that its configuration reads."""
    helpers = [value for value in vars(strategy).values() if not is_of_library(type(value))]
    before = [
        (holder, name, copy.deepcopy(value))
        for holder in (strategy, *helpers)
        for name, value in inspect.getmembers_static(holder, _is_plain)
        if not name.startswith("__")
    ]
    try:
        yield
    finally:
        methods = (getattr(type(strategy), name, None) for name in _CONFIGURE)
        read = {
            name
            for method in methods
            if method
            for name in inspect.unwrap(method).__code__.co_names
        }
        for holder, name, value in before:
            if _is_plain(now := getattr(holder, name, None)) and now != value:
                setattr(holder, name, value)
                if name in read:
                    withheld[name] = None


def _is_plain(value: Any) -> bool:
    if isinstance(value, Mapping | list | tuple):
        return all(map(_is_plain, value.values() if isinstance(value, Mapping) else value))
    return value is None or isinstance(value, numbers.Number | str)
