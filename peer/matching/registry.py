"""The matching methods by name.

A method is a class built from `MatcherSettings` alone, decorated with `@method("its-name")`. Those
of this package are imported when first asked for; another module's register when it is imported.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from peer.errors import UserError
from peer.plan.methods import BY_SUMS, METHODS, traits_of
from peer.wording import either, flag

if TYPE_CHECKING:  # not otherwise: whether a method exists can be asked without numpy
    from peer.matching.base import Matcher, MatcherSettings

_methods: dict[str, Callable[[MatcherSettings], Matcher]] = {}
_Class = TypeVar("_Class", bound=Callable[..., Any])


def method(name: str) -> Callable[[_Class], _Class]:
    """Register the decorated `Algorithm` or matcher class as the method `name`.

    Raises ValueError when the name is taken.

    Examples:
        >>> from panmesh import BaseMatcher, Plan, method, run
        >>> @method("everybody")
        ... class Everybody(BaseMatcher):
        ...     def choose(self, now):
        ...         return list(now.known)
        >>> results = run(Plan(n=2, rounds=1, method="everybody"))
    """

    if callable(name):
        raise UserError("a method needs its name", 'write @method("its-name")')

    def register(matcher: _Class) -> _Class:
        is_taken = name in _methods and not _is_redefinition(_methods[name], matcher)
        # A built-in method registers only when it is first used.
        if is_taken or (name in METHODS and hasattr(matcher, "_as_matcher")):
            raise ValueError(f"there is a method {name} already; give this one another name")
        _methods[name] = matcher
        return matcher

    return register


def _is_redefinition(earlier: object, later: object) -> bool:
    """Tell whether a notebook has run the cell of a class again."""
    is_of_program = earlier.__module__ == later.__module__ == "__main__"
    return is_of_program and getattr(earlier, "__qualname__", "") == getattr(
        later, "__qualname__", None
    )


def method_names() -> list[str]:
    """Return the names of all methods among peers, sorted; imports none."""
    return sorted({name for name, own in METHODS.items() if own.matcher} | {*_methods})


def own_methods() -> dict[str, Callable[[MatcherSettings], Matcher]]:
    """Return the registered methods that are not built in, by name, for another process."""
    return {name: made for name, made in _methods.items() if name not in METHODS}


def adopt_methods(methods: Mapping[str, Callable[[MatcherSettings], Matcher]]) -> None:
    """Register the `own_methods` of the program that has started this process."""
    _methods.update(methods)


def is_algorithm(name: str) -> bool:
    """Tell whether the named method is a registered `Algorithm`."""
    return hasattr(_methods.get(name), "_as_matcher")


def check_method(name: str) -> None:
    """Raise UserError unless peers among themselves can run the named method; imports none."""
    if traits_of(name).is_central:
        raise UserError(
            f"the method {name} is central: peers cannot run it among themselves",
            "start bootstrap --plan FILE, and every peer with its "
            + flag("bootstrap", "HOST:PORT"),
        )
    if name not in (names := method_names()):
        raise UserError(
            f"there is no method {name}",
            f"choose one of {', '.join(names)}, or "
            + either("--import", python="import")
            + " the module of your own",
        )


def create_matcher(name: str, settings: MatcherSettings) -> Matcher:
    """Return a new matcher of the named method.

    Raises UserError when there is no such method or its numbers are out of range.
    """
    if settings.by_sums and name in BY_SUMS:
        summed: Matcher = importlib.import_module("peer.matching.rivals.baselines").Summed(settings)
        return summed
    check_method(name)
    if module := traits_of(name).matcher:
        importlib.import_module(f"peer.matching.{module}")
    _check(settings)
    made: Matcher = getattr(_methods[name], "_as_matcher", _methods[name])(settings)
    # The table of methods tells which built-in ones ask for losses when they weigh.
    weighs = hasattr(made, "weigh") and not module
    if settings.private and (made.evidence.name == "LOSS" or weighs):
        raise UserError(
            f"privacy: {name} chooses by losses on the training samples, which epsilon does not "
            "count",
            "take a method whose evidence is GRADIENT or NONE, and that has no weigh",
        )
    # A matcher that tests every model before it averages does so when it merges, too.
    if settings.merge is None or (settings.merge == "bag" and getattr(made, "merges_bag", False)):
        return made
    merging: Matcher = importlib.import_module("peer.matching.merging").MergingAtEnd(made, settings)
    return merging


def _check(settings: MatcherSettings) -> None:
    for symbol in ("l", "k", "t1", "tau"):
        if getattr(settings, symbol) < 1:
            raise UserError(f"{symbol} = {getattr(settings, symbol)} must be at least 1")
    if not 0 <= settings.index < settings.n:
        raise UserError(f"index {settings.index} is not one of {settings.n} peers (0 is the first)")
    if settings.clusters is not None and len(settings.clusters) != settings.n:
        raise UserError(f"{len(settings.clusters)} true clusters are given for {settings.n} peers")
