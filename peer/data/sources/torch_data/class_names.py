"""The names behind a Dataset's class numbers.

torchvision's ImageFolder numbers the folders that one peer has, so a number may mean another class
at the next peer. Its names are in `classes`, where other Datasets have theirs, too.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from operator import length_hint
from typing import Any, NamedTuple

import numpy as np
from torch.utils import data as torch_data

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.lazy_rows import Array
from peer.data.encoding.cells import canonical, whole
from peer.data.sources.arrays import as_array
from peer.data.sources.spec import Request


class Origin(NamedTuple):
    """A Dataset, and the number there of each sample; None if they only come in turn."""

    dataset: Any
    rows: Sequence[int] | None


def named(
    parts: Sequence[tuple[Origin, Array]], request: Request, outputs: int | None = None
) -> tuple[list[Array], Request]:
    """Return each part's labels [m] as names, and the request with all classes in their order.

    Labels stay as they are unless every sample has a name, and where a stored model counts on
    their numbers. `outputs` are those of a user's module, if it has a fixed number.
    """
    labels = [y for _, y in parts]
    are_numbers = all(y.dtype.kind in "iuf" and y.size == len(y) for y in labels)
    # A model with a plain split has learned the places, also of folders with numbers as names.
    is_bound = request.unnamed and (request.schema is None or request.has_plain_split)
    if is_bound or not are_numbers or request.targets != "classes":
        return labels, request
    known: dict[int, dict[int, str]] = {}
    found: list[list[str | None]] = []
    for loader, y in parts:
        found.append([])
        for (dataset, row), label in zip(_origins(loader, len(y)), y.ravel().tolist(), strict=True):
            if id(dataset) not in known:
                known[id(dataset)] = _names_of(dataset)
            name = known[id(dataset)].get(label)
            found[-1].append(name if name and _is_kept(dataset, row, label) else None)
    orders = {tuple(own.values()) for own in known.values()}
    names = (*orders,)[0] if len(orders) == 1 else tuple(sorted(set().union(*orders)))
    listed = request.classes.names
    # Folders with numbers as names keep these, also where a new one sorts between them.
    if request.unnamed and None in map(whole, names):
        return labels, request
    if any(name is None for part in found for name in part):
        if names and not listed:
            warn_once(
                f"data: {request.argument}: the labels are not places among the Dataset's classes "
                f"({shown(names)}); see to it that each number means the same at all peers"
            )
        return labels, request
    if listed and len(listed) == len(names) and not _keys(listed) & _keys(names):
        return labels, request  # the plan has its own words for the same places
    values = [*map(whole, names)]
    # Folders with numbers as names have these as their classes, since a peer may lack some. Where
    # none is lacking, a user's module keeps the numbers that its Dataset gives.
    are_all = request.dealt or outputs == len(names) or set(values) == set(range(len(names)))
    keeps_order = request.as_written and are_all and values != [*range(len(names))]
    if request.as_written and len(orders | {listed or names}) > 1:
        warn_once(
            f"{request.text}: the Datasets number their classes differently, so the model's "
            f"outputs are {shown(listed or names)}"
        )
    if listed is None and (None in values or (keeps_order and names in orders)):
        request = replace(request, classes=replace(request.classes, names=names))
    return [np.array(part) for part in found], request


def _keys(names: Sequence[str]) -> set[str]:
    return set(map(canonical, names))


def _origins(loader: Origin, count: int) -> Iterator[tuple[Any, int | None]]:
    """Yield the Dataset that each sample comes from, and its number there if that is known."""
    if loader.rows is None:
        yield from [(loader.dataset, None)] * count
    for row in loader.rows or ():
        yield _origin(loader.dataset, row)


def _origin(dataset: Any, row: int) -> tuple[Any, int]:
    """Look through Subsets, ConcatDatasets, and the wrappers that give a Subset a transform."""
    if isinstance(dataset, torch_data.Subset):
        return _origin(dataset.dataset, int(dataset.indices[row]) % length_hint(dataset.dataset))
    if isinstance(dataset, torch_data.ConcatDataset):
        part = bisect_right(dataset.cumulative_sizes, row)
        before = [0, *dataset.cumulative_sizes][part]
        return _origin(dataset.datasets[part], row - before)
    parts = getattr(dataset, "__dict__", {}).values()
    inner: list[Any] = [own for own in parts if isinstance(own, torch_data.Dataset)]
    if not hasattr(dataset, "classes") and [*map(length_hint, inner)] == [length_hint(dataset)]:
        return _origin(inner[0], row)
    return dataset, row


def _names_of(dataset: Any) -> dict[int, str]:
    """Return a Dataset's names of classes by number, in that order; none if they are unusable."""
    numbers, names = getattr(dataset, "class_to_idx", None), getattr(dataset, "classes", None)
    if isinstance(numbers, Mapping) and all(isinstance(n, int) for n in numbers.values()):
        found = {number: name for name, number in sorted(numbers.items(), key=lambda own: own[1])}
    else:
        found = dict(enumerate(names)) if isinstance(names, list | tuple | np.ndarray) else {}
    texts = [name for name in found.values() if isinstance(name, str)]
    # Some Datasets keep the label of each sample in `classes`.
    if not found or len(_keys(texts)) < len(found):
        return {}
    # People give `targets` new numbers, and leave the names as they were.
    if hasattr(dataset, "targets") and np.unique(as_array(dataset.targets)).tolist() != [*found]:
        return {}
    return {number: str(name) for number, name in found.items()}


def _is_kept(dataset: Any, row: int | None, label: float) -> bool:
    """Tell whether a label is still the number that its Dataset gave the sample."""
    if row is None or not hasattr(dataset, "targets"):
        return getattr(dataset, "target_transform", None) is None
    return as_array(dataset.targets[row : row + 1]).ravel().tolist() == [label]
