"""Brings the labels of arrays, images and Datasets to the classes of the federation.

A source numbers the classes that it finds. Here they get the model's numbers, and the samples of a
class that the model lacks are left out.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.classes import class_numbers, one_class, with_spare_outputs, without_spares
from peer.data.dataset.dataset import Array, Dataset, Samples
from peer.data.dataset.labels import Classes
from peer.data.encoding.cells import canonical
from peer.data.encoding.summary import Summary, merged_classes
from peer.data.loading.fixed_head import room_in_module
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.plan.tables.data import MAX_NAME, Encoding


class ArrayClasses:
    """The classes that were found in some `samples`, and those that their model is to have.

    Attributes:
        wanted: those of the stored model, the plan or the federation; None while nobody has said.
        counts: the number of samples of each class that was found, in the source's order.
    """

    def __init__(self, samples: Samples, count: int, reading: Reading) -> None:
        """`count` is the number of classes that the source has numbered."""
        self._reading = reading
        self._found = Classes(count, samples.class_names)
        self._are_listed = samples.lists_classes or samples.class_names is None
        outputs_for = samples.outputs_for
        if samples.calling is None and not samples.fields:
            outputs_for = partial(room_in_module, reading, samples.train[0].shape[1:])
        self._outputs_for = outputs_for and cache(outputs_for)
        labels = np.concatenate([y for _, y in filter(None, samples[:2])]).astype(np.int64)
        sizes = np.bincount(labels, minlength=count).tolist()
        self.counts: dict[str, int] = dict(zip(_labels_of(self._found), sizes, strict=True))
        self.wanted = self._given()

    def _given(self) -> Classes | None:
        card = self._reading.card
        request = self._reading.request
        if card is not None:
            # A model to start from may be meant for other classes, if they are as many.
            is_misfit = card.schema.classes != self._found.size
            if request.resumed or (is_misfit and request.classes.may_grow):
                return Classes(card.schema.classes, card.schema.class_names)
        if request.classes.count is None:
            return None
        return Classes(request.classes.count, request.classes.names or self._found.names)

    def summary(self) -> Summary | None:
        """Return what this peer tells the others; None if the classes are not theirs to decide."""
        reading = self._reading
        is_planned = reading.plan.has_noise or reading.request.encoding or reading.card
        if is_planned or self._given() or max(map(len, self.counts)) > MAX_NAME:
            return None
        labels = without_spares([*self.counts])
        # A name that one sample alone has is that sample's value. A run that ends has no later
        # chance to bring such a class in.
        if reading.request.classes.may_grow and not self._are_listed:
            labels = [name for name in labels if self.counts[name] > 1]
        return Summary(classes=tuple(labels))

    def merged(self, sites: Sequence[Summary], last: Collection[str] = ()) -> tuple[str, ...]:
        """Return the labels of all sites, in the order of the first that has them all, or sorted.

        A module with too few outputs keeps its `last` classes, and then those of most sites.
        Raises UserError.
        """
        labels = merged_classes(sites)
        complete = (site.classes for site in sites if sorted(site.classes) == [*labels])
        labels = next(complete, labels)
        if len(labels) < 2 or labels == class_numbers(len(labels)):
            return labels
        votes = Counter(name for site in sites for name in site.classes)

        def rank(name: str) -> tuple[bool, int, int]:
            return name not in last, -votes[name], -self.counts.get(name, 0)

        kept = set(sorted(labels, key=rank)[: self.room_for(len(labels))])
        return tuple(name for name in labels if name in kept)

    def room_for(self, count: int) -> int:
        """Return how many classes the model has, if it is built for so many. Raises UserError."""
        return count if self._outputs_for is None else self._outputs_for(count)

    def agreed(self, encoding: Encoding) -> Classes:
        """Return the classes that the peers have merged into an encoding."""
        labels = encoding.classes
        numbers = class_numbers(len(labels))
        if encoding.columns:  # an agreement on scales sorts them
            orders = (tuple(without_spares([*self.counts])), numbers, labels)
            labels = next(order for order in orders if set(order) == set(labels))
        has_names = labels != numbers or labels == self._found.names
        return Classes(len(labels), labels if has_names else None)

    def unknown(self, dataset: Dataset) -> dict[str, int]:
        """Return the number of samples of each class that a data set's model lacks."""
        numbers = self._numbers(Classes(dataset.classes, dataset.class_names))
        counted = zip(self.counts.items(), numbers, strict=True)
        return {name: count for (name, count), number in counted if count and number < 0}

    def needed(self, dataset: Dataset) -> int:
        """Return how many classes a data set's model would have with the `unknown` ones."""
        if dataset.class_names is None:
            return max(self._found.size, dataset.classes + 1)
        return len(without_spares(dataset.class_names)) + len(self.unknown(dataset))

    def remedy(self, dataset: Dataset) -> str:
        """Return what would bring the `unknown` classes into a data set's model."""
        needed = self.needed(dataset)
        plan = self._reading.plan
        steps = []
        if self.room_for(needed) < needed:
            steps.append(f"the module needs {needed} outputs")
        if plan.class_names is not None:
            steps.append("the plan's class_names must list it")
        elif plan.classes is not None:
            steps.append(f"the plan needs classes = {needed}")
        steps.append("a new model must be learned, as after bootstrap change")
        return "to bring it in, " + ", and ".join(steps)

    def applied(self, data: Dataset, agreed: Classes | None = None) -> Dataset:
        """Return a data set with the source's class numbers as one with the model's.

        Raises UserError if there is one class only, or no training sample is left.
        """
        name = self._reading.request.text
        classes = self._of_model(agreed or self.wanted)
        if classes.size < 2:
            raise one_class(name)
        if classes == self._found:
            return data
        data = _renumbered(data, self._numbers(classes))
        data = replace(data, classes=classes.size, class_names=classes.names)
        if unknown := self.unknown(data):
            known = shown(_labels_of(classes))
            lack = f"{name}: the model's classes ({known}) lack {shown([*unknown])}"
            if not len(data.train_y):
                raise UserError(f"{lack}, so no sample is left", "name classes alike at all peers")
            share = f"{sum(unknown.values()):,} of {sum(self.counts.values()):,}"
            warn_once(f"{lack}; left out {share} samples; {self.remedy(data)}")
        return data

    def _of_model(self, wanted: Classes | None) -> Classes:
        """Return the wanted classes, or else the found ones, cut or filled to a fixed head."""
        classes = wanted or self._found
        if classes.size < 2 or self._reading.request.classes.count is not None:
            return classes
        room = self.room_for(classes.size)
        if classes.names is None:
            return Classes(room, None)
        names = classes.names
        if wanted is None:
            frequent = set(sorted(names, key=lambda name: -self.counts[name])[:room])
            names = tuple(name for name in names if name in frequent)
        return Classes(room, with_spare_outputs(names[:room], room))

    def _numbers(self, classes: Classes) -> Array:
        """Return the number among some `classes` of each found one, or -1."""
        if classes == self._found:
            return np.arange(len(self.counts))
        return classes.numbers([*map(canonical, self.counts)])


def _labels_of(classes: Classes) -> tuple[str, ...]:
    return classes.names or class_numbers(classes.size)


def _renumbered(data: Dataset, numbers: Array) -> Dataset:
    """Return a data set whose class i is `numbers[i]`, and is left out where that is -1."""
    parts: dict[str, Any] = {}
    for side in ("train", "test") + ("validation",) * (data.validation_y is not None):
        y = numbers[getattr(data, f"{side}_y")]
        kept = np.flatnonzero(y >= 0)
        parts[f"{side}_y"] = y[kept]
        for key in (f"{side}_x", f"{side}_group", f"{side}_unit", f"{side}_place"):
            if len(kept) < len(y) and (values := getattr(data, key, None)) is not None:
                parts[key] = values[kept]
    return replace(data, **parts)
