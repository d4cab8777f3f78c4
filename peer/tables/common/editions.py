"""Which common models a federation goes by, and when a member calls for new ones. No I/O.

Members that were apart may hold different models. Each chooses by the same rule among all that it
hears of, so they come to hold the same. [choice] The rows of an absent member still serve the
others: later models replace earlier ones only if they lose no member's rows, or have clearly more
rows. A revoked member's rows go in any case, except under epsilon, which pays for only one fit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import reduce
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field

from peer.masking.requests import MOST_MEMBERS
from peer.plan.tables.common import MAX_PEERS
from peer.tables.common.common import Common

MORE_ROWS = 1.1
"""[choice] So many times the rows are clearly more. They are counted on a random draw."""
GROWN = 1.25
"""[choice] A table that has grown by this factor is worth a fit without the absent members."""

_Count = Annotated[int, Field(ge=0, lt=2**31)]
_Rows = Annotated[int, Field(ge=0, lt=2**53)]
_Index = Annotated[int, Field(ge=0, lt=MAX_PEERS)]
_Indices = Annotated[tuple[_Index, ...], Field(max_length=MOST_MEMBERS)]
_Hex = Annotated[str, Field(pattern=r"^[0-9a-f]{1,64}$")]


class Edition(BaseModel):
    """What members tell each other of some common models.

    Attributes:
        serial, members, digest, rows, first_rows: see `Common`.
        dropped: members that gave to only a part of the fit.
        ids: the peer ids of all of these by index, as far as they were known.
        given_up: members that these models, or their forerunners, have rightly gone on without.
        lacking: under epsilon, the number of the fit's sums that the models are without.
        is_partial: under epsilon, the fit broke off, and can go on.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    serial: _Count
    members: _Indices
    digest: _Hex
    rows: _Rows = 0
    first_rows: _Rows = 0
    dropped: _Indices = ()
    given_up: _Indices = ()
    ids: dict[int, _Hex] = Field(default_factory=dict, max_length=MOST_MEMBERS)
    lacking: _Count = 0
    is_partial: bool = False

    @classmethod
    def of(cls, common: Common, **history: object) -> Self:
        """Return the edition of some models, with the other attributes in `history`."""
        names = ("serial", "members", "digest", "rows", "first_rows")
        told = {name: getattr(common, name) for name in names}
        return cls.model_validate(told | history)

    @property
    def name(self) -> str:
        """Hexadecimal digits that no other edition has."""
        return f"{self.digest}{self.is_partial:d}"

    @property
    def contributors(self) -> tuple[int, ...]:
        """All members whose rows have left a trace in the models."""
        return tuple(sorted({*self.members, *self.dropped}))[:MOST_MEMBERS]

    @property
    def weighty(self) -> tuple[int, ...]:
        """The `members`, and those that dropped out if they gave many rows to the trees."""
        return self.contributors if self.first_rows > MORE_ROWS * self.rows else self.members

    def without(self, absent: Iterable[int]) -> Self:
        """Return this edition as one that has also given up some members."""
        given_up = sorted({*self.given_up, *absent}.difference(self.members))
        return self.model_copy(update={"given_up": tuple(given_up[:MOST_MEMBERS])})


class Succession:
    """The rules of a federation, which `is_private` under epsilon. `revoked_in` returns those
    contributors of an edition that are members no more."""

    def __init__(
        self, *, is_private: bool, revoked_in: Callable[[Edition], Collection[int]] = lambda _: ()
    ) -> None:
        self._is_private = is_private
        self._revoked_in = revoked_in

    def has_revoked_rows(self, edition: Edition) -> bool:
        """Tell whether some models must be replaced because of a revocation."""
        return not self._is_private and bool(self._revoked_in(edition))

    def may_replace(self, later: Edition, earlier: Edition) -> bool:
        """Tell whether the models of a later fit take the place of those of an earlier one."""
        if self._is_private:
            return _completeness(later) >= _completeness(earlier)
        if self.has_revoked_rows(later) != self.has_revoked_rows(earlier):
            return self.has_revoked_rows(earlier)
        lost = {*earlier.members} - {*later.members} | {*earlier.weighty} - {*later.weighty}
        if not lost.difference(later.given_up, self._revoked_in(earlier)):
            return True
        if not (earlier.rows and later.rows):
            return len(later.members) > len(earlier.members)
        # The rows of members that dropped out speak only against models that lack them.
        has_the_dropped = {*earlier.dropped} <= {*later.members}
        rows = earlier.rows if has_the_dropped else max(earlier.rows, earlier.first_rows)
        return later.rows >= MORE_ROWS * rows

    def best(self, editions: Iterable[Edition]) -> Edition:
        """Return the one of some editions to go by. Their order does not matter."""
        by_age = sorted(editions, key=lambda one: (one.serial, len(one.members), one.name))
        return reduce(lambda held, later: later if self.may_replace(later, held) else held, by_age)

    def needs_fit(self, held: Edition | None, member: int, *, has_new_rows: bool = False) -> bool:
        """Tell whether a member wants a fit, although it holds the best models that it can get."""
        if held is None:
            return True
        if self._is_private:
            return held.is_partial
        return has_new_rows or member not in held.members or self.has_revoked_rows(held)

    def awaited(
        self, held: Edition | None, present: Collection[int], *, brings_rows: bool
    ) -> tuple[int, ...]:
        """Return the members for which a fit among those `present` waits, because it would lose
        their rows. A caller that `brings_rows` may find out whether these make up for them."""
        if held is None or self._is_private or self.has_revoked_rows(held):
            return ()
        if brings_rows and held.rows:
            return ()
        return tuple(member for member in held.weighty if member not in present)


def _completeness(edition: Edition) -> tuple[int, bool, int]:
    return -edition.lacking, not edition.is_partial, len(edition.members)
