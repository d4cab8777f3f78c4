"""What a plan makes of a device's columns, in the terms that its owner agrees to."""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from hashlib import sha256
from typing import Final

from pydantic import BaseModel, ConfigDict

from peer.base.names import MAX_SHOWN, name_key, shown
from peer.plan.safety import GROUPS_REVEAL


class Extent(IntEnum):
    """How much of a column leaves the device. Each includes the ones before it."""

    HEADING = 1
    VALUES = 2
    """Its cells enter the sums or the network."""
    CATEGORIES = 3
    """Its frequent cells leave as readable names."""


_WORDS: Final = {
    Extent.CATEGORIES: "the values and the readable category names of {}",
    Extent.VALUES: "the values of {}",
    Extent.HEADING: "the heading, but no cell, of {}",
}
GROUP_SEARCH: Final = f"a search for groups of sites, by which {GROUPS_REVEAL}"


class Use(BaseModel):
    """What a plan makes of a table: its `labels`, whether it `names_classes` by their cells, the
    `subject` that epsilon protects, the columns of the `split`, and the other `columns`.
    `twins` are the table's columns that only their exact spelling tells from another. A plan that
    `finds_groups` also uses the rows to tell which sites are alike."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    labels: tuple[str, ...] = ()
    names_classes: bool = False
    subject: tuple[str, ...] = ()
    split: tuple[str, ...] = ()
    columns: dict[str, Extent] = {}
    twins: tuple[str, ...] = ()
    finds_groups: bool = False

    @property
    def code(self) -> str:
        """What the owner agrees by, so that a later change of the plan gets no consent by it."""
        return sha256(self.model_dump_json().encode()).hexdigest()[:16]

    def beyond(self, agreed: Use, most: int = MAX_SHOWN) -> Iterator[str]:
        """Yield in words what this use asks for that is not `agreed`, with `most` names a list."""
        is_other_label = self._keys(self.labels) != self._keys(agreed.labels)
        if is_other_label:
            yield _replacing("label", self.labels, agreed.labels)
        if self.names_classes and (is_other_label or not agreed.names_classes):
            yield f"the cells of {shown(self.labels)} as readable class names"
        if self._keys(self.subject) != self._keys(agreed.subject):
            yield _replacing("subject", self.subject, agreed.subject)
        if self._keys(self.split) - self._keys(agreed.split):
            yield f"a split of the rows by {shown(self.split)}"
        further = self._further(agreed)
        for extent, words in _WORDS.items():
            if names := [name for name, own in further.items() if own is extent]:
                yield words.format(shown(names, most))
        if self.finds_groups and not agreed.finds_groups:
            yield GROUP_SEARCH

    def added_to(self, agreed: Use) -> Use:
        """Return what is agreed once this use is, too. There is only one label and one subject."""
        is_same_label = self._keys(self.labels) == self._keys(agreed.labels)
        update = {
            "names_classes": self.names_classes or (is_same_label and agreed.names_classes),
            "columns": agreed.columns | self._further(agreed),
            "finds_groups": self.finds_groups or agreed.finds_groups,
        }
        return self.model_copy(update=update)

    def without(self, names: tuple[str, ...]) -> Use:
        """Return this use, less some of its `columns`."""
        gone = self._keys(names)
        columns = {name: own for name, own in self.columns.items() if self._key(name) not in gone}
        return self.model_copy(update={"columns": columns})

    def _further(self, agreed: Use) -> dict[str, Extent]:
        # A column that is listed in two spellings has its larger extent, which comes last.
        rising = sorted(agreed.columns.items(), key=lambda item: item[1])
        allowed = {self._key(name): extent for name, extent in rising}
        return {
            name: own for name, own in self.columns.items() if own > allowed.get(self._key(name), 0)
        }

    def _key(self, name: str) -> str:
        return name if name in self.twins else name_key(name)

    def _keys(self, names: tuple[str, ...]) -> set[str]:
        return set(map(self._key, names))


def _replacing(role: str, new: tuple[str, ...], old: tuple[str, ...]) -> str:
    asked = f"the {role} {shown(new)}" if new else f"no {role}"
    return f"{asked} in place of {shown(old)}" if old else asked
