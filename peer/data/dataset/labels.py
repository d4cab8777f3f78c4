"""The federation's classes, and which of them a label means, however it is spelled."""

from __future__ import annotations

import operator
import re
from collections.abc import Sequence
from itertools import compress
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import natural, printable, shown
from peer.data.dataset.classes import is_sparse
from peer.data.dataset.dataset import Array
from peer.data.encoding.cells import canonical, is_numeric, whole
from peer.data.encoding.column import is_yes_no, truth_of
from peer.data.encoding.summary import category_key
from peer.errors import UserError
from peer.plan import Plan
from peer.wording import option

_COMPARISON = re.compile(r"(>=|<=|!=|>|<) *([+-]?(?:[0-9]*+\.)?[0-9]++)")
_OPERATORS = {
    ">": operator.gt, ">=": operator.ge, "<": operator.lt, "<=": operator.le, "!=": operator.ne,
}  # fmt: skip


def one_spelling(
    names: Sequence[str], listed: Sequence[str] = (), what: str = "label"
) -> dict[str, str]:
    """Return each name in the spelling that is listed, or else that comes first. Spellings differ
    in letter case; where all labels say yes or no, also as Y, yes, true and 1."""
    key = truth_of if what == "label" and is_yes_no((*names, *listed)) else category_key
    first = {key(name): name for name in reversed((*listed, *names))}
    exact = set(listed)
    alike = {name: name if name in exact else first[key(name)] for name in names}
    for name, other in alike.items():
        if name != other:
            warn_once(f"the {what} {printable(name)!r} counts as {printable(other)!r}")
    return alike


def _warn_of_case(names: Sequence[str]) -> None:
    seen: dict[str, str] = {}
    for name in names:
        if len(name) > 1 and (other := seen.setdefault(name.casefold(), name)) != name:
            warn_once(
                f"the classes {shown([other, name])} differ only in letter case: spell them alike"
            )


def is_comparison(positive: Sequence[str]) -> bool:
    """Tell whether `positive` compares numbers, and does not only list labels."""
    return any(map(_COMPARISON.fullmatch, positive))


def positives(names: Sequence[str], positive: Sequence[str]) -> Array:
    """Return 1 for each positive label, else 0. Yes and no count in any spelling."""
    if is_yes_no((*names, *positive)):
        names, positive = list(map(truth_of, names)), list(map(truth_of, positive))
    return np.array([_is_positive(name, positive) for name in names], dtype=np.int64)


def _is_positive(name: str, positive: Sequence[str]) -> bool:
    """Tell whether a label is one of `positive`, or a number that fulfils a comparison in it."""
    for rule in positive:
        if canonical(rule).casefold() == name.casefold():
            return True
        found = _COMPARISON.fullmatch(rule)
        if found and is_numeric(name) and _OPERATORS[found[1]](float(name), float(found[2])):
            return True
    return False


class Classes(NamedTuple):
    """The federation's classes: their `size`, and their names unless labels are class numbers."""

    size: int
    names: tuple[str, ...] | None
    positive: tuple[str, ...] = ()

    @classmethod
    def of(cls, labels: Sequence[str], positive: tuple[str, ...], plan: Plan) -> Classes:
        """Return the classes of the plan, else those of all sites' `labels`. Raises UserError."""
        if plan.describes_data and plan.class_names is None:
            labels = list(dict.fromkeys(one_spelling(labels).values()))
        if positive:
            return cls(2, _two_names(labels, positive, plan), positive)
        if plan.class_names is not None:
            return cls(len(plan.class_names), plan.class_names)
        _warn_of_case(labels)
        numbers = {value for name in labels if (value := whole(name)) is not None and value >= 0}
        if len(numbers) == len(labels):
            if plan.classes is not None:
                return cls(plan.classes, None)
            if not plan.describes_data and not is_sparse(numbers):
                return cls(max(numbers, default=0) + 1, None)
            labels = sorted(labels, key=natural)
        if plan.classes not in (None, len(labels)):
            raise UserError(
                f"the data name {len(labels)} classes, but the plan has {plan.classes}",
                "list all class names in the plan: class_names = [...]",
            )
        return cls(len(labels), tuple(labels))

    def numbers(self, labels: Sequence[str]) -> Array:
        """Return the class number of each label; -1 where it is no class of the federation."""
        if self.positive:
            return positives(labels, self.positive)
        listed = {canonical(name): place for place, name in enumerate(self.names or ())}
        alike = one_spelling(labels, tuple(listed))
        return np.array([listed.get(alike[n], -1) if listed else self._place(n) for n in labels])

    def _place(self, label: str) -> int:
        value = whole(label)
        return value if value is not None and 0 <= value < self.size else -1


def _two_names(labels: Sequence[str], positive: tuple[str, ...], plan: Plan) -> tuple[str, ...]:
    """Return the names of the negative and the positive class: two labels keep theirs."""
    hits = list(compress(labels, positives(labels, positive)))
    if labels and len(hits) in (0, len(labels)):
        raise UserError(
            f"{'every' if hits else 'no'} label is positive ({shown(positive)})",
            f"the labels are {shown(labels)}"
            + ("" if hits else "; for another spelling, add " + option("recode", "COLUMN:OLD:NEW")),
        )
    names = plan.class_names or (labels if len(labels) == 2 else ("0", "1"))
    if len(names) != 2:
        raise UserError(f"positive makes two classes, but class_names has {len(names)}")
    if set(names) == set(labels):
        return tuple(sorted(names, key=hits.__contains__))
    return tuple(names)
