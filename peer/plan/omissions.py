"""The columns that a plan keeps out of the models, and those that a later plan lets in again."""

from __future__ import annotations

from collections.abc import Sequence

from peer.base.names import name_key
from peer.plan.plan import Plan


def kept_out(plan: Plan) -> tuple[str, ...]:
    """Return the columns that a plan omits, or that only sort the rows, as the subject does."""
    table = plan.table
    omitted = set(map(name_key, table.omit))
    sorting = filter(None, (table.subject, table.group, table.split_column))
    listed = [*table.omit, *(name for name in sorting if name_key(name) not in omitted)]
    # These are read although they are listed above.
    used = [*table.labels, *table.text, *(column.name for column in plan.encoding.columns)]
    used_keys = set(map(name_key, used))
    return tuple(dict.fromkeys(name for name in listed if name_key(name) not in used_keys))


def let_in(before: Sequence[str], now: Sequence[str]) -> list[str]:
    """Return those of the columns that were `kept_out` before, and are not now."""
    # Two spellings that were both listed may be two columns, so only a new one stands for another.
    respelled = {name_key(name) for name in now if name not in before}
    return [name for name in before if name not in now and name_key(name) not in respelled]
