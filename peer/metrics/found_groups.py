"""The groups of a federation as far as one observer knows them, and as programs get them.

`peer.metrics.group_text` puts them into words. Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from peer.metrics.groups import Grouping, Place
from peer.plan import Plan


@dataclass(frozen=True)
class FoundGroups:
    """The result of one fit's search for groups.

    Attributes:
        grouping: what all members know.
        places: where single sites stand, by index, as far as they have told it.
        differing: the names of the columns whose effects differ, where the `grouping` has come
            without these effects.
        class_names: the names of the classes by number, as far as they are known.
    """

    grouping: Grouping
    places: Mapping[int, Place] = field(default_factory=dict)
    differing: tuple[str, ...] = ()
    class_names: Mapping[int, str] = field(default_factory=dict)

    @property
    def columns(self) -> list[str]:
        """The names of the columns whose effects differ, the largest difference first."""
        names = [effects.column for effects in self.grouping.columns] or self.differing
        return list(dict.fromkeys(names))

    @property
    def like_nobody(self) -> list[int]:
        """The sites that are known to be like no other."""
        return sorted(index for index, place in self.places.items() if place.is_like_nobody)

    def group_of(self, index: int) -> int | None:
        """Return the group that lists a site, or else the one that it has chosen by itself."""
        if (listed := self.grouping.group_of(index)) is not None:
            return listed
        chosen = self.places.get(index, Place()).group
        return chosen if chosen in range(len(self.grouping.groups)) else None

    def sites_of(self, group: int) -> list[int]:
        """Return the members of a group, with the sites that have chosen it later."""
        later = (index for index in self.places if self.group_of(index) == group)
        return sorted({*self.grouping.groups[group].members, *later})

    def to_json(self) -> dict[str, Any]:
        """Return the `grouping` of `peer status --json`. Sites are indices."""
        groups = self.grouping.groups
        return {
            "answer": self.grouping.answer,
            "z": self.grouping.z,
            "groups": [self.sites_of(group) for group in range(len(groups))],
            "errors": [group.error for group in groups],
            "columns": self.columns,
            "effects": [effects.model_dump(mode="json") for effects in self.grouping.columns],
            "like_nobody": self.like_nobody,
        }


def has_planted_groups(plan: Plan) -> bool:
    """Tell whether a simulation has made several true clusters, by which partners can be judged.

    Anywhere else, only a `Grouping` says who is alike. How often two peers averaged does not: a
    matcher keeps the partner that chance gave it, because averaging makes their models similar.
    """
    return plan.knows_clusters and plan.partition.clusters > 1


def partners_may_be_chance(plan: Plan) -> bool:
    """Tell whether nothing vouches for the bags: neither true clusters nor a test of their gain."""
    return not (has_planted_groups(plan) or plan.tailors_rounds)
