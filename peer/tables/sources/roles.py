"""The roles of a table's columns, which come from the plan and from the options of its owner.

An option replaces the plan's key, except that the two lists of omitted columns add up. A column
that the owner omits gets no role from any plan.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from pydantic import ValidationError

from peer.base.logs import warn_once
from peer.base.names import name_key, printable, shown
from peer.data.encoding.cells import clean
from peer.data.sources.spec import (
    LISTS,
    ROLES,
    SPLITTING,
    Request,
    encoded,
    fraction,
    named_by,
    omitted_by_owner,
    split_list,
)
from peer.errors import UserError
from peer.plan.mistakes import describe
from peer.plan.tables.data import TablePlan
from peer.tables.files.table import Table
from peer.wording import option

_NEEDED = ("label", "text", *SPLITTING)


def roles_in(request: Request) -> TablePlan:
    """Return the plan's roles of columns, together with those of the spec. Raises UserError."""
    given: dict[str, Any] = {}
    for key, value in request.options.items():
        if key in ROLES:
            given[key] = tuple(map(clean, split_list(value))) if key in LISTS else clean(value)
    if "label" in given and request.targets == "numbers":
        given["label"] = tuple(given["label"].split("|"))
    if "test" in request.options:
        given["test"] = fraction(request.options["test"])
    try:
        roles = TablePlan.model_validate(request.roles.model_dump() | given)
    except ValidationError as error:
        raise UserError(f"{request.text}: {describe(error)}") from None
    omit = dict.fromkeys((*roles.omit, *request.sources.omitted, *_omitted_by_plan(request, roles)))
    return roles.model_copy(update={"omit": tuple(omit)})


def _omitted_by_plan(request: Request, roles: TablePlan) -> list[str]:
    """Return the columns that the plan keeps from the models, but for the owner's label and a
    stored model's inputs. The plan's subject is among them if the owner names another."""
    omitted = [*request.roles.omit]
    subject = request.roles.subject
    if subject and name_key(subject) not in map(name_key, named_by(roles, "subject", "keep")):
        omitted.append(subject)
    labels = set(map(name_key, roles.labels)) if "label" in request.options else set()
    omitted = [name for name in omitted if name_key(name) not in labels]
    # A stored model cannot do without a column that it was trained on.
    columns = request.encoding.columns if request.resumed and request.encoding else ()
    inputs = {name_key(column.name) for column in columns}
    inputs -= set(map(name_key, roles.omit))
    if used := [name for name in omitted if name_key(name) in inputs]:
        warn_once(
            f"the stored model reads {shown(used)}, although the plan omits that; the operator "
            "can make a model without it: bootstrap change"
        )
    return [name for name in omitted if name not in used]


def skipped(request: Request, roles: TablePlan) -> list[str]:
    """Return the omitted columns that need not be read for another role."""
    by_owner = omitted_by_owner(request)
    needed = set(map(name_key, named_by(roles, *_NEEDED, "categorical")))
    allowed = set(map(name_key, named_by(roles, *_allowed_roles(request))))
    return [n for n in roles.omit if name_key(n) not in (allowed if n in by_owner else needed)]


def _allowed_roles(request: Request) -> list[str]:
    """Return the roles that a column may have although its owner omits it.

    These are the roles that the owner gives. A stored model also keeps its split, and whoever deals
    one table to all peers writes the plan, too.
    """
    keeps_split = request.resumed or request.dealt
    return [key for key in _NEEDED if key in request.options or (keeps_split and key in SPLITTING)]


def _omitted_in(table: Table, request: Request) -> set[str]:
    """Return the owner's omitted columns as a table spells them."""
    return _spelled(table, omitted_by_owner(request))


def _spelled(table: Table, names: Collection[str]) -> set[str]:
    """A name that the header has exactly means that column alone: there may be both x and X."""
    exact = set(table.header).intersection(names)
    loose = {name_key(name) for name in names if name not in exact}
    return exact | {name for name in table.header if loose and name_key(name) in loose}


def check_not_omitted(table: Table, request: Request, names: Collection[str], role: str) -> None:
    """Raise UserError if the owner omits one of the columns that the plan needs for a role."""
    omitted = _omitted_in(table, request)
    if not omitted or not (wanted := omitted & _spelled(table, names)):
        return
    name = printable(min(wanted))
    hint = "ask the operator for a plan without it, or name it in " + option("keep") + " instead"
    if role == "encoding" and request.encoding is None:  # the others have agreed on it already
        hint = "ask the operator to run bootstrap change again, while this device is running"
    elif role in SPLITTING:
        columns = [printable(own) for own in names]
        needed = option(role, columns, written="|".join(map(encoded, columns)), mark="&")
        hint = "add " + needed + ": it then only sorts the rows here, and enters no model"
    raise UserError(f"the column {name!r} is omitted, and used by the plan ({role})", hint)


def check_roles(table: Table, request: Request, roles: TablePlan) -> None:
    """Raise UserError if the plan gives a role to a column that the owner omits."""
    allowed = _allowed_roles(request)
    for role in (key for key in _NEEDED if key not in allowed):
        # A device's own file need not have the column that the plan's sites were found by.
        if role != "group" or table.find(roles.group or "") is not None:
            check_not_omitted(table, request, named_by(roles, role), role)


def without_omitted(table: Table, request: Request) -> Table:
    """Return the table that models may read: it lacks even those of the owner's omitted columns
    that were read to sort the rows."""
    if not (omitted := _omitted_in(table, request)):
        return table
    return replace(table, columns=tuple(c for c in table.columns if c.name not in omitted))
