"""What leaves a device of its own data, in the terms in which its owner is told and asked."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from peer.base.condition import Condition
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.use import Use
from peer.plan import Plan


class ReadableNames(NamedTuple):
    """The `lists` of names that leave as they are, by title, and a sentence on either side."""

    heading: str
    lists: Mapping[str, tuple[str, ...]]
    advice: str = ""


class Disclosure:
    """The plain kind's, whose samples have no columns: only `class_names` leave as words.

    Data with columns override every method. `counts_classes`: the labels decide on the number of
    classes, although the plan has noise.
    """

    def __init__(self, class_names: tuple[str, ...] = (), *, counts_classes: bool = False) -> None:
        self._class_names = class_names
        self.counts_classes = counts_classes

    def readable_names(self) -> ReadableNames | None:
        """Return what `peer doctor` says of the words that would leave, if anything."""
        if not self._class_names:
            return None
        return ReadableNames("These names leave in readable form:", {"classes": self._class_names})

    def check_floor(self, *, is_strict: bool) -> None:
        """Raise UserError if a column picks the rows that count in a way that a floor forbids.
        A floor with an epsilon `is_strict`."""

    def use(self, dataset: Dataset | None) -> Use | None:  # noqa: ARG002
        """Return what the plan makes of the columns: by their summary, if one is sent, and by the
        `dataset`, once they are encoded. None if there are no columns to ask for."""
        return None

    def use_by_model(self, plan: Plan, card: ModelCard) -> Use:  # noqa: ARG002
        """Return what a stored model, with its plan, has made of these data."""
        return Use(finds_groups=plan.finds_groups)

    def note_columns(
        self, condition: Condition, dataset: Dataset, agreed: Use | None, *, tells: bool
    ) -> None:
        """Note or clear in a condition which columns only these data or only their model has.

        If the device `tells` names to the operator, it tells those that its owner has `agreed` to;
        None is a device without a floor.
        """
