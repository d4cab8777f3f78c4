"""The ways in which the parts of a batch may be inputs and label, the most usual one first."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from torch import nn

from peer.base.names import shown
from peer.data.dataset.calling import Passing
from peer.data.sources.own_module.batches import parameters_of, usual_passing
from peer.data.sources.own_module.scan import Column
from peer.data.sources.torch_data.loaders import LABELS
from peer.errors import UserError


class Layout(NamedTuple):
    """The names of the parts that are inputs, and that of the label."""

    inputs: tuple[str, ...]
    label: str


def layouts(
    columns: Mapping[str, Column], label: str | None, omitted: Sequence[str]
) -> list[Layout]:
    """Return the layouts to try; `label` is the part that the user has named. Raises UserError.

    The inputs are all other parts. Where the module does not take these, they are the first ones,
    so that a weight, an index or a path may follow the label.
    """
    names = [name for name in columns if name not in omitted]
    if label is not None and label not in names:
        raise UserError(
            f"a batch has no part {label!r}", f"it has {shown(names)}", option="label", value=label
        )
    places = [name for name in names if name.isdecimal()]
    keys = [name for name in LABELS if name in names]
    labels = keys if places == ["0"] else places or keys or names
    found = []
    for chosen in [label] if label is not None else labels:
        others = [name for name in names if name != chosen]
        numbers = [name for name in others if columns[name].has_numbers]
        firsts = [numbers[:count] for count in range(len(numbers), 0, -1)]
        for inputs in filter(None, (*firsts[:1], others, *firsts[1:], others[:1])):
            found.append(Layout(tuple(inputs), chosen))

    def oddness(layout: Layout) -> tuple[bool, bool, int, int]:
        is_text = not columns[layout.label].has_numbers  # more often a path than a class
        is_label_between = names.index(layout.label) < names.index(layout.inputs[-1])
        used = sum(columns[name].has_numbers for name in layout.inputs)
        return (
            is_text,
            is_label_between and layout.label not in LABELS,
            -used,
            names.index(layout.label),
        )

    return sorted(dict.fromkeys(found), key=oddness)


def passings(module: nn.Module, inputs: Sequence[str], *, is_tuple: bool) -> Iterator[Passing]:
    """Yield the ways in which the module may take these inputs; the only one may be a tuple."""
    usual = usual_passing(module, inputs)
    filled = [*parameters_of(module).values()][1 : len(inputs)]
    if usual == "in order" and any(own.name in LABELS and own.default is None for own in filled):
        return  # forward(x, labels=None) must not get its label as an input
    yield usual
    if usual == "as a dict" and len(parameters_of(module)) >= len(inputs):
        yield "in order"
    elif usual == "in order" and not inputs[0].isdecimal():
        yield "as a dict"
    if usual == "in order" and is_tuple:
        yield "spread"
    if usual != "by name" and not inputs[0].isdecimal():
        yield "by name"  # as forward(**inputs) takes them
