"""The number of each label: one rule for tables, arrays and folders of images.

Labels are whole numbers, taken as class numbers as they are, or names, numbered in sorted order.
Where the plan lists class names, a name's number is its place there, at every peer.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from peer.base.names import printable, shown
from peer.data.dataset.dataset import Array, Labels
from peer.data.dataset.schema import plan_line
from peer.data.encoding.cells import canonical, is_missing, is_numeric, whole
from peer.errors import UserError

MAX_CLASSES = 100_000
MANY_CLASSES = 20
"""[choice] More different numbers than these are most likely a quantity."""

SPARSE = 10
"""Whole numbers are names, not class numbers, if the largest is at least 1,000 and at least this
times the number of different labels."""

REGRESSION = 'for a quantity, give the plan [task] kind = "regression"'

_SPARE = "output {}"

Where = Callable[[int], str]
"""Number of a sample, from 0 -> where it was read, for people."""


@dataclass(frozen=True)
class ClassPlan:
    """What the plan says of classes: how many there are, and their names in order."""

    count: int | None = None
    names: tuple[str, ...] | None = None
    may_grow: bool = False
    """Whether a label beyond these is numbered after them, to be left out later."""


def class_numbers(count: int) -> tuple[str, ...]:
    """Return the labels of so many classes that have no names."""
    return tuple(map(str, range(count)))


def with_spare_outputs(names: tuple[str, ...], outputs: int) -> tuple[str, ...]:
    """Return the names of classes, and one for each further output of a user's module."""
    return (*names, *map(_SPARE.format, range(len(names), outputs)))


def without_spares(names: Sequence[str]) -> list[str]:
    """Return the names that `with_spare_outputs` has not added."""
    return [name for number, name in enumerate(names) if name != _SPARE.format(number)]


def numbered(
    texts: Sequence[str], where: Where, plan: ClassPlan
) -> tuple[Labels, tuple[str, ...] | None]:
    """Return the class numbers [m] of labels, and the names of the classes, None where the labels
    are numbers.

    [choice] Whole numbers are class numbers, so that a peer may lack some; 7.0 is 7, and a negative
    number is a name. Raises UserError for a label that is missing, a fraction among numbers, or not
    in the plan; it says where.
    """
    listed = {canonical(name): number for number, name in enumerate(plan.names or ())}
    first: dict[str, int] = {}
    for row, text in enumerate(texts):
        first.setdefault(text, row)
    names = {text: canonical(text) for text in first}
    for text, row in first.items():
        if is_missing(text) and names[text] not in listed:
            raise UserError(
                f"{where(row)}: no label",
                "fill it in, or leave the sample out; if it is the name of a class, list it in the "
                "plan's class_names",
            )
    row_of: dict[str, int] = {}
    for text, name in names.items():
        row_of.setdefault(name, first[text])
    class_names: tuple[str, ...] | None
    if listed:
        numbers, class_names = _listed(row_of, listed, where, plan)
    else:
        numbers, class_names = _unlisted(row_of, where, plan)
    of_text = {text: numbers[name] for text, name in names.items()}
    y = np.fromiter((of_text[text] for text in texts), dtype=np.int64, count=len(texts))
    return y, class_names


def _listed(
    row_of: dict[str, int], listed: dict[str, int], where: Where, plan: ClassPlan
) -> tuple[dict[str, int], tuple[str, ...]]:
    """Return the number of each name by the plan's list, and the names of the classes.

    [choice] Where all labels are whole numbers and the list has none, they are places in it.
    """
    known = listed
    values = {name: value for name in row_of if (value := whole(name)) is not None}
    if len(values) == len(row_of) and all(whole(name) is None for name in listed):
        known = {name: value for name, value in values.items() if 0 <= value < len(listed)}
    names = plan.names or ()
    further = [name for name in row_of if name not in known]
    if further and not plan.may_grow:
        raise UserError(
            f"{where(row_of[further[0]])}: the label {printable(further[0])!r} is not among the "
            f"plan's class_names ({shown(names)})"
        )
    added = {name: number for number, name in enumerate(further, len(names))}
    return known | added, (*names, *further)


def _unlisted(
    row_of: dict[str, int], where: Where, plan: ClassPlan
) -> tuple[dict[str, int], tuple[str, ...] | None]:
    """Return the number of each name, and the names of the classes if they are not numbered."""
    values = {name: value for name in row_of if (value := whole(name)) is not None}
    if len(values) == len(row_of) and min(values.values(), default=0) >= 0:
        _check_dense(set(values.values()), plan, where)
        return values, None
    if all(map(is_numeric, row_of)):
        for name, row in row_of.items():
            if not float(name).is_integer():
                raise UserError(
                    f"{where(row)}: the label {printable(name)!r} is not a whole number",
                    "classes are whole numbers or names; numbers that are names are listed in the "
                    f"plan's class_names; {REGRESSION}",
                )
    class_names = tuple(sorted(row_of))
    return {name: number for number, name in enumerate(class_names)}, class_names


def one_class(source: str) -> UserError:
    """Return what to raise for data of a single class."""
    return UserError(
        f"{source} has one class only: there is nothing to learn",
        'if other peers have more, list all of them in the plan: class_names = ["a", "b"]',
    )


def are_too_many(different: int, labels: int) -> bool:
    """Tell whether so many `different` whole numbers among some `labels` are a quantity."""
    return different > min(MANY_CLASSES, max(2, labels // 2))


def is_sparse(values: set[int]) -> bool:
    """Tell whether whole numbers are too few and too large to be class numbers."""
    return max(values, default=0) >= max(1000, SPARSE * len(values))


def _check_dense(values: set[int], plan: ClassPlan, where: Where) -> None:
    """Raise UserError for whole numbers that are most likely names, such as postal codes."""
    largest = max(values, default=0)
    if plan.count is None and is_sparse(values):
        names = [str(value) for value in sorted(values)]
        raise UserError(
            f"{where(0)}: the {len(values)} different labels ({shown(names)}) would be "
            f"{largest + 1} numbered classes",
            f"if they are names, list them in the plan: {plan_line(names)}; if they are numbers, "
            f"say how many classes there are: classes = {largest + 1}; {REGRESSION}",
        )


def numbered_arrays(
    arrays: Sequence[Array], source: str, plan: ClassPlan
) -> tuple[list[Array], tuple[str, ...] | None]:
    """Return the class numbers of arrays of labels, all numbered alike, and the classes' names.

    An array holds whole numbers (of any type), booleans, or names. Raises UserError.
    """
    arrays = [y.reshape(-1) if y.shape[1:] == (1,) else y for y in arrays]
    if any(y.dtype.kind in "US" for y in arrays):
        texts = [str(name) for y in arrays for name in _as_text(y, source).ravel()]
        y, names = numbered(texts, lambda i: f"{source}, label {i} (from 0)", plan)
        ends = np.cumsum([array.size for array in arrays])[:-1]
        parts = np.split(y, ends)
        return [part.reshape(array.shape) for part, array in zip(parts, arrays, strict=True)], names
    numbers = [_whole(y, source) for y in arrays]
    if all(y.dtype.kind in "iu" for y in numbers):
        return _numbered_values(numbers, source, plan)
    return numbers, plan.names


def _numbered_values(
    arrays: list[Array], source: str, plan: ClassPlan
) -> tuple[list[Array], tuple[str, ...] | None]:
    """Return what `numbered_arrays` does, of arrays of whole numbers."""
    values = np.unique(np.concatenate([np.unique(y) for y in arrays]))
    texts = [str(value) for value in values.tolist()]
    y, names = numbered(texts, lambda i: f"{source}, label {texts[i]}", plan)
    return [y[np.searchsorted(values, array)] for array in arrays], names


def _as_text(y: Array, source: str) -> Array:
    """Return labels as text; bytes are UTF-8. Raises UserError for those that are not."""
    if y.dtype.kind != "S":
        return y.astype(str)
    try:
        return np.char.decode(y, "utf-8")
    except UnicodeDecodeError:
        raise UserError(f"{source}: labels are bytes that are not UTF-8 text") from None


_EXACT = float(1 << 53)
"""Whole numbers up to it are told apart by floats."""


def _whole(y: Array, source: str) -> Array:
    if y.dtype.kind == "b":
        return y.astype(np.int64)
    if y.dtype.kind != "f":
        return y
    if not (np.abs(y) <= _EXACT).all() or (y != np.floor(y)).any():
        raise UserError(f"{source}: labels must be whole numbers or names", REGRESSION)
    return y.astype(np.int64)


Part = tuple[Array, Array]


def renumbered(
    parts: tuple[Part, Part], own: tuple[str, ...] | None, plan: ClassPlan, source: str
) -> tuple[Part, Part, tuple[str, ...] | None]:
    """Return (train, test, class names) of data with class numbers, renumbered by the plan's list:
    the data's names are found in the list, numbers are places in it.

    Raises UserError for a name that the plan does not list.
    """
    if plan.names is None or own is None or plan.names == own:
        return *parts, plan.names or own
    places = {canonical(name): number for number, name in enumerate(plan.names)}
    missing = [name for name in own if canonical(name) not in places]
    if missing and not plan.may_grow:
        raise UserError(
            f"{source} has the class {printable(missing[0])!r}, which is not among the plan's "
            f"class_names ({shown(plan.names)})",
            f"list the data set's own: {plan_line(own)}",
        )
    places |= {canonical(name): number for number, name in enumerate(missing, len(places))}
    numbers = np.array([places[canonical(name)] for name in own])
    for _, y in parts:
        if y.dtype.kind not in "iu" or not 0 <= y.min() <= y.max() < len(own):
            raise UserError(f"{source}: labels must be whole numbers from 0 to {len(own) - 1}")
    train, test = ((x, numbers[y]) for x, y in parts)
    return train, test, (*plan.names, *missing)


def task_of_numbers(name: str, values: Array, code: str = "") -> tuple[str, str]:
    """Return classification or regression for the values [m] of a label, and the reason in words.

    [choice] Numbers are a quantity if some are fractions, or if there are over `MANY_CLASSES`
    different ones, or if most occur once. If one was written with a leading zero, as `code`, they
    are codes if they repeat.
    """
    values = values[~np.isnan(values)]
    different = np.unique(values)
    if code and 5 * len(different) <= len(values):
        return "classification", f"{name} holds codes such as {code}"
    if len(different) > 2 and (different % 1).any():
        return "regression", f"{name} holds fractions"
    many = are_too_many(len(different), len(values))
    kind = "regression" if many else "classification"
    return kind, f"{name} holds {len(different):,} different numbers"
