"""The patterns of a plan's texts, and its mistakes in words."""

from __future__ import annotations

from difflib import get_close_matches

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from peer.plan.catalog import HUB, HUB_NAME
from peer.plan.tables.data import METRIC_NAME
from peer.plan.tables.pretrained import REVISION
from peer.wording import Phrase, flag, joined

NAME = r"^[a-z0-9][a-z0-9_-]{0,63}$"
TITLE = r"^[\p{L}\p{N}]([\p{L}\p{M}\p{N} _-]*[\p{L}\p{M}\p{N}_-])?$"
"""The name of a federation, in any script. It is also that of a folder and of a broker's topic."""
DIGEST = r"^[0-9a-f]{32}$"
MODEL = rf"{NAME}|^{HUB}{HUB_NAME}$"
_IN_WORDS = {
    NAME: "at most 64 small letters, digits, - and _, with a letter or digit first (pumps-north)",
    TITLE: "at most 64 letters, digits, blanks, - and _, a letter or digit first (pumps-north)",
    MODEL: f"the name of a built-in model, custom, or {HUB}OWNER/NAME; a folder or a "
    "function goes into " + flag("model"),
    REVISION: "a commit, a tag or a branch of at most 64 letters, digits, ., - and _",
    DIGEST: "32 hexadecimal digits in small letters",
    r"^[a-z0-9][a-z0-9_-]{0,31}$": "at most 32 small letters, digits, - and _, not - or _ first",
    r"^[0-9a-f]{64}$": "64 hexadecimal digits in small letters",
    METRIC_NAME: "at most 64 letters, digits, - and _, with a letter first",
}
"""The patterns of texts that people write."""


def cause_of(item: ErrorDetails) -> str:
    """Return why pydantic refuses a value, with a pattern in words."""
    match item.get("ctx", {}).get("error"):
        case ValueError(args=(Phrase() as cause,)):  # pydantic's own text has lost the options
            return cause
    rule = _IN_WORDS.get(item.get("ctx", {}).get("pattern", ""))
    return "write " + rule if rule else item["msg"].removeprefix("Value error, ")


def describe(error: ValidationError) -> str:
    """Return one line that names each wrong key and why, for people."""
    parts = []
    for item in error.errors(include_url=False):
        key = ".".join(str(part) for part in item["loc"])
        message = f"{key}: " + cause_of(item) if key else cause_of(item)
        parts.append("unknown key " + key if item["type"] == "extra_forbidden" else message)
    return joined("; ", parts)


def meant_key(error: ValidationError, model: type[BaseModel]) -> str:
    """Return "did you mean KEY?" if an unknown key is one of `model` in the wrong table, or
    mistyped. Otherwise return the empty hint."""
    keys = [*model.model_fields]
    for table, field in model.model_fields.items():
        keys += [f"{table}.{key}" for key in getattr(field.annotation, "model_fields", ())]
    for item in error.errors():
        if item["type"] == "extra_forbidden":
            given = [*map(str, item["loc"])]
            table, _, name = given[0].rpartition(".")
            if table and given[0] in keys:
                return f"give {name} within the table {table}"
            near = [key for key in keys if key.rpartition(".")[2] == given[-1]]
            if near := near or get_close_matches(".".join(given), keys, 1, cutoff=0.9):
                return f"did you mean {' or '.join(near)}?"
    return ""
