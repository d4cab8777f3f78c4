"""The TOML of an adjusted plan. A comment has its second set of values, because earlier releases
refuse an unknown key.

A file shows the values in use, and its comment has the founding ones. A message shows the founding
values, and its comment has the ones in use. So a device of an earlier release, which passes over
the comment, computes the federation's digest and goes on by the founding values.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from peer.base.logs import warn_once
from peer.plan.adjustment import TUNABLE, Table

FOUNDED: Final = "was founded with"
ADJUSTED: Final = "is adjusted to"
_COMMENT: Final = re.compile(
    rf"^# The plan ([0-9a-f]{{32}}) ({FOUNDED}|{ADJUSTED}) (\{{.*\}})\r?$\n?", re.MULTILINE
)


def with_comment(text: str, digest: str, kind: str, values: Mapping[str, Any]) -> str:
    """Return a TOML text whose comment has these `values` of dotted keys, if there are any."""
    text = _COMMENT.sub("", text)
    return f"# The plan {digest} {kind} {json.dumps(values)}\n{text}" if values else text


def read_comment(text: str, shown: Table) -> tuple[str, Table, Table] | None:
    """Return the digest, the founding plan and the plan in use, as a text's comment states them.

    `shown` is the plan of the text's keys. Returns None if there is no comment to go by.
    """
    if (comment := _COMMENT.search(text)) is None:
        return None
    digest, kind, values = comment.groups()
    table = shown.model_dump(exclude_unset=True)
    try:
        for key, value in json.loads(values).items():
            if key not in TUNABLE:
                raise ValueError(key)
            name, _, inner = key.partition(".")
            table.setdefault(name, {})[inner] = value
        other = shown.model_validate(table)
    except (ValueError, RecursionError):
        warn_once("the plan has an adjustment that this release cannot follow, so it is ignored")
        return None
    return (digest, other, shown) if kind == FOUNDED else (digest, shown, other)
