"""A device's `Condition` as others get it, and the messages that bring it to a bootstrap node.

A condition can be long, and seldom changes. So a device asks by `CheckCondition` what the node has,
and sends `TellCondition` only if that is another. This mends a restarted or restored node too.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Final

from pydantic import BaseModel, ConfigDict, Field

from peer.base.code_probe import CodeProbe
from peer.base.condition import Cause, Condition, Ending, HeldFit
from peer.base.names import printable
from peer.base.recipe import Chosen, Optimiser, Recipe
from peer.metrics.groups import MOST_COLUMNS, Grouping, Place
from peer.metrics.verdict import OMITTED_IF_NONE
from peer.network.wire.fields import Index
from peer.plan import Plan
from peer.plan.tables.common import MAX_PEERS, MODULE

MAX_NAMES: Final = 32
MAX_MEMBERS: Final = 1024
CHECK_INTERVAL: Final = 30.0
"""Seconds between two checks, while a device's condition stays the same."""
_NAMING: Final = (Cause.CLASSES_LEFT_OUT, Cause.COLUMNS_LEFT_OUT, Cause.COLUMNS_LACKING)
_WITH_MEMBERS: Final = (Cause.AWAITS_CONTRIBUTORS, Cause.AWAITS_PEERS, Cause.PASSES_OVER)
"""Only these notices name members, so that a condition always fits into one message."""
_LATEST: Final = 1e11

_Time = Annotated[float, Field(ge=0, le=_LATEST)]
_DIFFER = "^(labels|inputs|both)$"
_Members = Annotated[tuple[Index, ...], Field(max_length=MAX_MEMBERS)]
_Name = Annotated[str, Field(max_length=64)]
_Columns = Annotated[tuple[_Name, ...], Field(max_length=MOST_COLUMNS)]


class _Told(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class ToldNotice(_Told):
    """A `Notice` without its text. The `cause` may be one that only its sender knows."""

    cause: Annotated[str, Field(pattern=r"^[a-z-]{1,40}$")]
    since: _Time
    members: _Members = ()
    names: Annotated[tuple[_Name, ...], Field(max_length=MAX_NAMES)] = ()
    needs_outputs: Annotated[bool | None, OMITTED_IF_NONE] = None


class ToldFit(_Told):
    """A `HeldFit`. `differing` names the columns of a `grouping` that comes without them."""

    serial: Annotated[int, Field(ge=0, lt=2**63)]
    """The number of this fit of the common models."""
    members: _Members
    """The members that have given rows."""
    since: _Time | None = None
    """When the device got it."""
    dropped: Annotated[_Members | None, OMITTED_IF_NONE] = None
    """The members that have dropped out during the fit."""
    grouping: Annotated[Grouping | None, OMITTED_IF_NONE] = None
    differing: Annotated[_Columns | None, OMITTED_IF_NONE] = None
    place: Annotated[Place | None, OMITTED_IF_NONE] = None

    @classmethod
    def of(cls, held: HeldFit) -> ToldFit:
        """Return all of a fit, with long lists and names cut short."""
        grouping = Grouping.model_validate_json(held.grouping) if held.grouping else None
        return cls(
            serial=held.serial,
            members=held.members[:MAX_MEMBERS],
            since=held.since,
            dropped=held.dropped[:MAX_MEMBERS] or None,
            grouping=grouping and _with_short_names(grouping),
            place=Place.model_validate_json(held.place) if held.place else None,
        )

    def as_held(self) -> HeldFit:
        """Return the fit as the device that has told it held it."""
        return HeldFit(
            self.serial,
            self.members,
            self.since,
            dropped=self.dropped or (),
            grouping=self.grouping.model_dump_json() if self.grouping else None,
            place=self.place.model_dump_json() if self.place else None,
        )

    def is_same_fit(self, other: ToldFit) -> bool:
        """Tell whether another device holds the same models."""
        return (self.serial, self.members) == (other.serial, other.members)

    def for_others(self, plan: Plan) -> ToldFit:
        """Return what may leave the device. Where its verdict stays, its place does too. So do the
        groups' slopes then: they are parts of models, which only members get."""
        if not plan.hides_scores:
            return self
        told: dict[str, object] = {"place": None}
        if self.grouping is not None and self.grouping.columns:
            told["grouping"] = self.grouping.model_copy(update={"columns": ()})
            told["differing"] = tuple(effects.column for effects in self.grouping.columns)
        return self.model_copy(update=told)


def _with_short_names(grouping: Grouping) -> Grouping:
    columns = []
    for effects in grouping.columns:
        category = effects.category and printable(effects.category)
        names = {"column": printable(effects.column), "category": category}
        columns.append(effects.model_copy(update=names))
    return grouping.model_copy(update={"columns": tuple(columns)})


class ToldChoice(_Told):
    """A `Chosen` recipe."""

    optimiser: Optimiser
    lr: Annotated[float, Field(gt=0, allow_inf_nan=False)]
    sites: Annotated[int, Field(ge=0, le=MAX_PEERS)]

    @classmethod
    def of(cls, chosen: Chosen) -> ToldChoice:
        """Return a choice as it is told."""
        return cls(**chosen.to_json())

    def as_chosen(self) -> Chosen:
        """Return the choice that was told."""
        return Chosen(Recipe(self.optimiser, self.lr), self.sites)


class ToldCondition(_Told):
    """A device's notices and fit, and its `ending` if these are its last words.

    A device `is_outside` while it waits before its rounds, where it gives no other sign of life.
    A process that `is_copy` ends because another runs with the same state, and speaks not for that.
    """

    notices: Annotated[tuple[ToldNotice, ...], Field(max_length=64)] = ()
    fit: ToldFit | None = None
    ending: Ending | None = None
    is_outside: bool = False
    module: Annotated[Annotated[str, Field(pattern=MODULE)] | None, OMITTED_IF_NONE] = None
    apart: Annotated[_Members | None, OMITTED_IF_NONE] = None
    differ: Annotated[Annotated[str, Field(pattern=_DIFFER)] | None, OMITTED_IF_NONE] = None
    is_copy: Annotated[bool | None, OMITTED_IF_NONE] = None
    code: Annotated[CodeProbe | None, OMITTED_IF_NONE] = None
    training: Annotated[ToldChoice | None, OMITTED_IF_NONE] = None

    @classmethod
    def of(cls, condition: Condition, ending: Ending | None = None) -> ToldCondition:
        """Return all of a condition but its texts, with long lists and names cut short."""
        notices = tuple(
            ToldNotice(
                cause=cause.value,
                since=notice.since,
                members=notice.members[:MAX_MEMBERS] if cause in _WITH_MEMBERS else (),
                names=tuple(map(printable, notice.names[:MAX_NAMES])),
                needs_outputs=notice.needs_outputs or None,
            )
            for cause, notice in sorted(condition.notices.items())
        )
        held = condition.fit
        fit = None if held is None else ToldFit.of(held)
        return cls(
            notices=notices,
            fit=fit,
            ending=ending,
            is_outside=condition.is_outside,
            module=condition.module,
            apart=condition.apart and condition.apart[:MAX_MEMBERS],
            differ=condition.differ,
            code=condition.code,
            training=condition.training and ToldChoice.of(condition.training),
        )

    def notice(self, cause: Cause) -> ToldNotice | None:
        """Return the notice of a cause, if there is one."""
        return next((notice for notice in self.notices if notice.cause == cause), None)

    def for_others(self, plan: Plan) -> ToldCondition:
        """Return what may leave the device. Where the plan fixes the encoding, no table's summary
        is sent, so nothing is said of its classes and columns here either."""
        tells_names = not (plan.has_noise or plan.encoding.columns or plan.start)
        notices = tuple(
            notice if notice.cause in _NAMING else notice.model_copy(update={"names": ()})
            for notice in self.notices
            if notice.cause not in _NAMING or (tells_names and notice.names)
        )
        fit = self.fit and self.fit.for_others(plan)
        told: dict[str, object] = {"notices": notices, "fit": fit}
        if plan.hides_scores:
            # A site's code may hold figures of its data, such as the mean that it subtracts.
            told |= {"apart": None, "differ": None, "code": None, "training": None}
            told["notices"] = tuple(own for own in notices if own.cause != Cause.KEPT_MODEL)
        return self.model_copy(update=told)

    def shifted(self, seconds: float) -> ToldCondition:
        """Return the same by a clock that is `seconds` ahead of the device's."""

        def later(since: float) -> dict[str, float]:
            return {"since": min(max(since + seconds, 0.0), _LATEST)}

        notices = tuple(notice.model_copy(update=later(notice.since)) for notice in self.notices)
        fit = self.fit
        if fit is not None and fit.since is not None:
            fit = fit.model_copy(update=later(fit.since))
        return self.model_copy(update={"notices": notices, "fit": fit})

    def within(self, earliest: float, latest: float, before: ToldCondition | None) -> ToldCondition:
        """Return the same with possible times: a clock may have jumped since it gave them.

        Nothing began after the Unix time `latest`. What was told `before` began no earlier than was
        said then, and anything else no earlier than `earliest`.
        """
        known = {notice.cause: notice.since for notice in before.notices} if before else {}
        notices = []
        for notice in self.notices:
            since = min(max(notice.since, known.get(notice.cause, earliest)), latest)
            notices.append(notice.model_copy(update={"since": since}))
        fit = self.fit
        if fit is not None and fit.since is not None:
            since = min(max(fit.since, earliest), latest)
            if before and before.fit and before.fit.is_same_fit(fit):
                since = before.fit.since or min(fit.since, latest)
            fit = fit.model_copy(update={"since": since})
        return self.model_copy(update={"notices": tuple(notices), "fit": fit})


def condition_digest(plan_digest: str, condition: str) -> str:
    """Return the 32 hex digits that name the JSON of a condition under a plan."""
    return hashlib.sha256(f"{plan_digest} {condition}".encode()).hexdigest()[:32]
