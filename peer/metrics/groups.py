"""What a fit has found out about groups of sites, as people and observers are told it.

`peer.tables.common.groups` computes it. This module imports neither torch nor numpy.
"""

from __future__ import annotations

from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS

FEWEST_SITES = 2 * LEAST_MEMBERS
MOST_SITES = 64
"""Groups are looked for among so many members. More do not share one set of masks."""
MOST_GROUPS = 6
"""[choice] Each group adds its leaves to every sum of the trees."""
MOST_COLUMNS = 5
"""[choice] Columns that are named as differing between the groups."""

Answer = Literal["alike", "few-sites", "many-sites", "no-split", "dissolved", "declined", "groups"]
"""How a search has ended. With all but the first, the sites differ beyond chance.

- alike: the test finds no difference.
- few-sites, many-sites: with so many members there is only the test.
- no-split: no division into groups of three or more explains the differences.
- dissolved: groups were found, but members dropped out until one had fewer than three.
- declined: a member's group had too few of the members that its floor lists.
- groups: there are two or more groups, and each has its models.
"""

_Index = Annotated[int, Field(ge=0, lt=MAX_PEERS)]
_Figure = Annotated[float, Field(ge=-1e6, le=1e6)]
_Ratio = Annotated[float, Field(ge=0, le=1e6)]


class _Record(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class Group(_Record):
    """Some `members` by index. `error` is the root mean squared error of the group's best model on
    their held-out training rows, as a share of that of the best common model."""

    members: tuple[_Index, ...] = Field(min_length=LEAST_MEMBERS, max_length=MOST_SITES)
    error: _Ratio


class ColumnEffects(_Record):
    """A `column` whose effect differs between the groups.

    `slopes` has one value for each group: how its linear model's output changes with a standard
    deviation of the column, or with the `category`. The output is the label in standard deviations,
    or the log-odds of the class number `of_class`.
    """

    column: str = Field(max_length=200)
    category: str | None = Field(default=None, max_length=200)
    of_class: int | None = Field(default=None, ge=0, le=100_000)
    slopes: tuple[_Figure, ...] = Field(max_length=MOST_GROUPS)


class Grouping(_Record):
    """What all members of a fit know alike, from its totals.

    `z` is the test's statistic, which is seldom above 3 if the sites do not differ. The
    `groups` are in the order of their models, and the `columns` in that of their differences. Both
    are empty unless the `answer` is "groups". Pretrained features have no columns.
    """

    answer: Answer
    z: _Figure
    groups: tuple[Group, ...] = Field(default=(), max_length=MOST_GROUPS)
    columns: tuple[ColumnEffects, ...] = Field(default=(), max_length=MOST_COLUMNS)

    @model_validator(mode="after")
    def _is_possible(self) -> Self:
        members = [member for group in self.groups for member in group.members]
        if len(members) != len(set(members)) or len(members) > MOST_SITES:
            raise ValueError("groups of impossible members")
        if len(self.groups) == 1 or bool(self.groups) != (self.answer == "groups"):
            raise ValueError("groups that do not fit the answer")
        if any(len(column.slopes) != len(self.groups) for column in self.columns):
            raise ValueError("effects of other groups")
        return self

    def group_of(self, member: int) -> int | None:
        """Return the place in `groups` of the group that has a member; None if none has."""
        places = (at for at, group in enumerate(self.groups) if member in group.members)
        return next(places, None)


class Place(_Record):
    """Where one site stands. This comes of its own rows, so it leaves the site only where its
    verdict does.

    Attributes:
        group: the place in `Grouping.groups` of the group whose models it uses; None without
            groups. A site that no group lists, such as a late one, has chosen it by `errors`.
        errors: the root mean squared error of each group's best model on the site's held-out
            training rows, as a share of that of the best common model.
        is_like_nobody: the site's own models are clearly better than all of these.
    """

    group: int | None = Field(default=None, ge=0, lt=MOST_GROUPS)
    errors: tuple[_Ratio, ...] = Field(default=(), max_length=MOST_GROUPS)
    is_like_nobody: bool = False
