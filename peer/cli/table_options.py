"""The flags that describe a table, for `peer inspect`, `peer predict` and `simulate sites`."""

from __future__ import annotations

import logging
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from pydantic import ValidationError

from peer.base.logs import message_of
from peer.cli.parsing import FlagGroup, Flags, flag
from peer.errors import UserError
from peer.plan.mistakes import describe
from peer.plan.tables.data import TablePlan
from peer.system import shell
from peer.text.characters import harmless
from peer.text.terminal import print
from peer.wording import Option, for_command

if TYPE_CHECKING:
    from peer.data.dataset.dialect import Dialect

_FILE = "How the file is written; detected if not given"
_COMMA = re.compile(r"(?<!\\),")


def _written(text: str) -> Any:
    return flag(str, text, rich_help_panel=_FILE)


def _rules(text: str, form: str) -> Any:
    panel = "Adapting the table; each is repeatable, and @SITE at its end limits it to one site"
    return flag(list[str], text, metavar=form, rich_help_panel=panel)


class _DialectGroup(FlagGroup):
    def collected(self, **flags: Any) -> Flags:
        """Return the flags with the rules of each in one text, as a spec has them."""
        return {k: "|".join(own) if isinstance(own, list) else own for k, own in flags.items()}


def _columns(text: str) -> Any:
    return typer.Option(help=f"{text}; repeatable, or A,B.", metavar="COLUMNS")


LABEL = typer.Option(
    help="Column to predict, by number if there is no header; 'A|B' for a custom task.",
    metavar="COLUMN",
)
Omit = Annotated[list[str] | None, _columns("Columns to ignore")]
Texts = Annotated[list[str] | None, _columns("Columns of text that a pretrained model reads")]
Positive = Annotated[
    list[str] | None,
    typer.Option(help="Make two classes: the positive labels, as A,B or '>0'.", metavar="LABELS"),
]
TableTask = Annotated[
    str | None,
    typer.Option(help="classification, regression or MODULE:NAME; inferred if not given."),
]

_DIALECT = _DialectGroup(
    separator=_written("What separates cells: comma, semicolon, tab, pipe or space."),
    decimal=_written("Decimal mark: point or comma."),
    dates=_written("Order within dates: dmy, mdy or ymd."),
    encoding=_written("Character encoding, such as cp1250."),
    header=_written("Whether there is a header: yes, no, or the number of its line."),
    sheet=_written("Name or number of a workbook's sheet."),
    quotes=_written("Whether quotes enclose cells: yes or no."),
    rename=_rules("Give a column another name, which all other flags then use.", "OLD:NEW"),
    recode=_rules("Replace a value or a label.", "COLUMN:OLD:NEW"),
    convert=_rules("Change a unit: value * FACTOR + OFFSET.", "COLUMN:FACTOR[:OFFSET]"),
    missing=_rules("Take a code as missing; without COLUMN, in all columns.", "[COLUMN:]CODE"),
)
_COLUMNS = FlagGroup(
    omit=Omit,
    keep=Annotated[list[str] | None, _columns("Columns to keep though they look like identifiers")],
    categorical=Annotated[list[str] | None, _columns("Columns whose numbers stand for categories")],
)
_SPLIT = FlagGroup(
    subject=flag(
        str, "Column of the patient or customer whose rows stay together.", metavar="COLUMN"
    ),
    split_column=flag(str, "Column that marks each row as train or test.", metavar="COLUMN"),
    split_by_time=Annotated[
        list[str] | None, _columns("Sort by these columns, and test on each site's last rows")
    ],
    test=flag(float, "Share of test rows; 0.2 if not given."),
)
DialectFlags = Annotated[Flags, _DIALECT]
"""The arguments of `Dialect`."""
ColumnFlags = Annotated[Flags, _COLUMNS]
SplitFlags = Annotated[Flags, _SPLIT]


class Sharing(StrEnum):
    """The values of --share."""

    MODELS = "models"
    SUMS = "sums"


Share = Annotated[
    Sharing | None,
    typer.Option(
        help="What leaves a site: its models (the default), or only masked sums, of which just the "
        "total over three or more sites can be read."
    ),
]
Epsilon = Annotated[
    float | None,
    typer.Option(
        help="Add noise for differential privacy of each row or subject; a smaller E is stricter. "
        "It implies --share sums.",
        metavar="E",
    ),
]


def roles_of(label: str | None, task: str | None, **flags: Any) -> TablePlan:
    """Return the plan's [table] for the flags. A name with a comma is written a\\,b, and a custom
    task's labels a|b. Raises UserError."""
    keys = {
        key: [name.replace("\\,", ",").strip() for text in value for name in _COMMA.split(text)]
        if isinstance(value, list)
        else value
        for key, value in flags.items()
        if value is not None
    }
    several = label is not None and ":" in (task or "") and "|" in label
    try:
        return TablePlan.model_validate(
            {"label": str(label).split("|") if several else label, **keys}
        )
    except ValidationError as error:
        raise UserError(describe(error).replace("_", "-")) from None


def table_spec(
    files: Sequence[Path | str], dialect: Dialect, roles: TablePlan | None = None
) -> str:
    """Return the spec of some files. Columns that `roles` list must then be there."""
    from peer.base.names import name_key
    from peer.data.dataset.dialect import FORMS
    from peer.data.sources.spec import SPLITTING, encoded, named_by

    if any(getattr(dialect, key) for key in FORMS):
        from peer.tables.files.rules import rules_of, with_rules

        dialect = with_rules(dialect, rules_of(dialect))
    written = vars(dialect).items()
    options = {key: own if key in FORMS else encoded(own) for key, own in written if own}
    for key in ("omit", "keep", "categorical"):
        if names := getattr(roles, key, ()):
            options[key] = "|".join(map(encoded, names))
    # An omitted column keeps another role only if the same spec gives it.
    for key in (*SPLITTING, "text"):
        names = named_by(roles, key) if roles else ()
        if roles and {*map(name_key, names)} & {*map(name_key, roles.omit)}:
            options[key] = "|".join(map(encoded, names))
    tail = "&".join(f"{key}={value}" for key, value in options.items())
    return f"table:{'|'.join(encoded(str(file)) for file in files)}{'#' if tail else ''}{tail}"


def images_spec(folders: Sequence[Path]) -> str:
    """Return the spec of some folders of images."""
    from peer.data.sources.spec import encoded

    return f"images:{'|'.join(encoded(str(folder)) for folder in folders)}"


def _as_flag(named: Option) -> str:
    """Return an option of a spec as a flag, and its rules as flags that a shell takes."""
    from peer.data.dataset.dialect import FORMS

    if named.value is None or named.command.startswith("--"):
        return named.command
    written = named.command.partition("=")[2]
    follows = named.command.startswith("&")
    if named.name not in FORMS:
        return named.command if follows else f"--{named.name.replace('_', '-')} {written}"
    from peer.tables.files.rules import NONE_STORED, parsed

    flags = []
    for text in written.split("|"):
        value = text
        with suppress(UserError):  # a hint may show the form of a rule
            value = text if text == NONE_STORED else parsed(named.name, text).written(as_flag=True)
        flags.append(f"--{named.name} {shell.quoted(value)}")
    return " " * follows + " ".join(flags)


def _as_flags(text: str) -> str:
    return for_command(text, _as_flag)


class _Notes(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.notes: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.notes.append(harmless(_as_flags(message_of(record))))
        print(f"note: {self.notes[-1]}", file=sys.stderr)


@contextmanager
def in_terms_of_flags() -> Iterator[list[str]]:
    """Let errors and warnings name flags, not a spec's options. Yields the warnings so far."""
    handler, logger = _Notes(), logging.getLogger("peer")
    logger.addHandler(handler)
    try:
        yield handler.notes
    except UserError as error:
        raise UserError(_as_flags(error.message), _as_flags(error.hint)) from None
    finally:
        logger.removeHandler(handler)
