"""Takes a spec apart: a source's name, an argument after a colon, options after `#`.

[choice] `#`, `&`, `|` and `%` are written %23, %26, %7C and %25 where a path or a name of a column
has them. Any other percent sign stands for itself.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, field

from peer.base.sources import Sources
from peer.base.user_code import HELD
from peer.data.dataset.calling import Calling
from peer.data.dataset.classes import ClassPlan
from peer.data.dataset.dialect import FORMS, Dialect
from peer.data.dataset.schema import Schema
from peer.data.encoding.cells import clean
from peer.errors import UserError
from peer.plan.tables.data import Encoding, TablePlan, Targets

_CODES = {"%23": "#", "%25": "%", "%26": "&", "%7C": "|"}
_CODE = re.compile("|".join(_CODES), re.IGNORECASE)
_SPECIAL = re.compile(r"[#&|]|%(?=23|25|26|7[Cc])")


def decoded(text: str) -> str:
    """Return what a part of a spec stands for."""
    return _CODE.sub(lambda code: _CODES[code[0].upper()], text)


def encoded(text: str) -> str:
    """Return how a path or a name of a column is written in a spec."""
    return _SPECIAL.sub(lambda found: f"%{ord(found[0]):02X}", text)


def shown_spec(spec: str) -> str:
    """Return a spec for a message, in which the stored name of an object would mean nothing."""
    return "data" if spec.startswith(HELD) else spec


def split_list(text: str) -> tuple[str, ...]:
    """Return what stands between `|`."""
    return tuple(decoded(part) for part in text.split("|"))


@dataclass(frozen=True)
class Request:
    """A parsed spec: `text` before the options, `argument` after the colon, its `parts` between
    `|`, the options, the plan's classes and `roles` of columns, the labels that the task takes,
    the `encoding` where it is known already, and the plan's `seed` and `model`. `pretrained`: a
    base reads the samples. Those of a language model are not `labelled`. `stored` is the dialect
    of a stored model, whose rules go on holding. `unnamed`: that model's classes have no names.
    `dealt`: all peers read these very data. `resumed`: the peer has a model of them already.
    `by_cell`: no row may change how another is read. `codes`: the value labels that the stored
    model has taken from its site's file. `sources`: all that the user has brought."""

    text: str
    argument: str
    options: Mapping[str, str]
    classes: ClassPlan
    parts: tuple[str, ...] = ()
    roles: TablePlan = field(default_factory=TablePlan)
    targets: Targets = "classes"
    encoding: Encoding | None = None
    seed: int = 0
    model: str = ""
    pretrained: bool = False
    labelled: bool = True
    stored: Dialect | None = None
    unnamed: bool = False
    dealt: bool = False
    resumed: bool = False
    by_cell: bool = False
    as_written: bool = field(default=False, kw_only=True)
    """Whether a user's module decides how arrays and loaders are read, when tried on `device`."""
    device: str = field(default="cpu", kw_only=True)
    calling: Calling | None = field(default=None, kw_only=True)
    """How the stored model calls that module."""
    schema: Schema | None = field(default=None, kw_only=True)
    """That of the model which a device has learned of its own data. New samples must keep to it."""
    by_position: bool = field(default=False, kw_only=True)
    """Whether the stored model `reads_by_position`."""
    has_plain_split: bool = field(default=False, kw_only=True)
    """Whether that model has a plain split. Its stored sides then choose among all the samples."""
    has_own_task: bool = field(default=False, kw_only=True)
    infers_task: bool = field(default=False, kw_only=True)
    """Whether the module's outputs are to tell the task, so that `targets` do not count."""
    codes: Mapping[str, Mapping[str, str]] | None = None
    sources: Sources = field(default_factory=Sources)

    @property
    def takes_classes(self) -> bool:
        """Whether labels are brought to a model's classes. Dealt data have all there are, and
        the readers by position number their names themselves."""
        return not (self.dealt or self.by_position)


COMMON_OPTIONS = ("shard", "test")
LISTS = ("text", "omit", "keep", "categorical", "positive", "split_by_time", "test_from")
"""Options that take several values, between `|`; `split_list` takes them apart."""


def split_spec(spec: str) -> tuple[str, str, dict[str, str]]:
    """Return (text before the options, name of the source, options). Raises UserError."""
    text, _, tail = spec.partition("#")
    options: dict[str, str] = {}
    for part in filter(None, tail.split("&")):
        key, _, value = part.partition("=")
        key = key.replace("-", "_")
        if key in FORMS and value:
            # Rules are decoded when they are taken apart, and each note may have named some.
            options[key] = f"{options[key]}|{value}" if key in options else value
            continue
        if not value or key in options:
            again = ", several columns as #omit=A|B" if key in LISTS else ""
            raise UserError(
                f"cannot read {part!r} in {shown_spec(spec)!r}",
                f"write #key=value&key=value{again}; # and & in a name are written %23 and %26",
            )
        options[key] = value if key in LISTS else decoded(value)
    return text, text.partition(":")[0], options


def fraction(text: str | None) -> float | None:
    """Return the share that `test=` holds out. Raises UserError."""
    if text is None:
        return None
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not 0 < value < 1:
        raise UserError(f"test={text} is not a share between 0 and 1", "write, say, test=0.2")
    return value


def shard(text: str | None) -> tuple[int, int] | None:
    """Return (i, n) of `shard=i/n`. Raises UserError."""
    if text is None:
        return None
    i, _, n = text.partition("/")
    if not (i.isdecimal() and n.isdecimal() and int(i) < int(n)):
        raise UserError(f"shard={text} is not i/n with 0 <= i < n", "the first of 8 is shard=0/8")
    return int(i), int(n)


def whole_number(options: Mapping[str, str], key: str, default: int, most: int) -> int:
    """Return the whole number of an option, from 1 to `most`. Raises UserError."""
    value = options.get(key, str(default))
    if not (value.isdecimal() and len(value) <= 9 and 1 <= int(value) <= most):
        raise UserError(f"{key}={value} is not a number from 1 to {most}")
    return int(value)


def flag(options: Mapping[str, str], key: str) -> bool:
    """Return whether an option says yes; no if it is not given. Raises UserError."""
    value = options.get(key, "no").lower()
    if value not in ("yes", "no", "true", "false", "1", "0"):
        raise UserError(f"{key}={options[key]} is neither yes nor no")
    return value in ("yes", "true", "1")


ROLES = tuple(key for key in TablePlan.model_fields if key != "test")
SPLITTING = ("group", "subject", "split_column", "split_by_time")
"""The roles that only sort rows on the device. No cell of such a column enters a model."""


def named_by(roles: TablePlan, *keys: str) -> tuple[str, ...]:
    """Return the columns that have one of some roles."""
    values = (getattr(roles, key) or () for key in keys)
    return tuple(name for own in values for name in ((own,) if isinstance(own, str) else own))


def omitted_by_owner(request: Request) -> tuple[str, ...]:
    """Return the columns of the option `omit`, and those that an earlier start has omitted."""
    return (*listed(request.options, "omit"), *request.sources.omitted)


def listed(options: Mapping[str, str], key: str) -> tuple[str, ...]:
    """Return the columns that an option lists."""
    return tuple(map(clean, split_list(options[key]))) if options.get(key) else ()
