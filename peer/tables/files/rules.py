"""The rules by which a site mends its table: how they are written, and which of them hold.

[choice] In a rule, %XX is the ASCII character of that code, such as %3A for a colon. Any other
percent sign stands for itself, as in %fat.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from peer.base.names import name_key, printable
from peer.data.dataset.dialect import FORMS, Dialect
from peer.data.encoding.cells import canonical, clean
from peer.errors import UserError
from peer.wording import option, together

EVERY_COLUMN = "*"
NONE_STORED = "no"
"""In place of a rule: the rules of this option that a model has stored do not hold."""
MAX_RULES = 10_000

_CODE = re.compile(r"%([0-7][0-9A-F]|[0-7][a-f](?![a-z]))")
_SYNTAX = r"[:|@\x00-\x1f\x7f]|%(?=[0-7][0-9A-Fa-f])"
_IN_FLAG = re.compile(_SYNTAX)
_IN_SPEC = re.compile(rf"""{_SYNTAX}|[#&,;() '"]|\.$""")
"""A sentence that names a rule must show where the rule ends."""


class Rule(NamedTuple):
    """One rule of the option `key`: its column, its other parts, and the one site that it holds
    for, if any. A `stored` rule comes from a model, and need not fit this file."""

    key: str
    column: str
    parts: tuple[str, ...]
    site: str = ""
    stored: bool = False

    def written(self, *, as_flag: bool = False) -> str:
        """Return the rule as a spec has it, or with the fewer escapes that a flag needs."""
        special = _IN_FLAG if as_flag else _IN_SPEC
        *parts, site = (
            printable(special.sub(lambda found: f"%{ord(found[0]):02X}", part), 1000)
            for part in (self.column, *self.parts, self.site)
        )
        return ":".join(parts) + (f"@{site}" if site else "")

    @property
    def subject(self) -> tuple[str, ...]:
        """What the rule decides. Of two rules with one subject, the later holds."""
        cell = canonical(self.parts[0]) if self.key in ("recode", "missing") else ""
        return self.key, self.site, self.column, cell


def parsed(key: str, text: str) -> Rule:
    """Return one rule of an option. Raises UserError."""
    form, lengths = FORMS[key]
    body, at, site = text.rpartition("@")
    if not at or ":" in site:
        body, site = text, ""
    *parts, site = (
        clean(_CODE.sub(lambda code: chr(int(code[1], 16)), part))
        for part in (*body.split(":"), site)
    )
    if key == "missing" and len(parts) == 1:
        parts.insert(0, EVERY_COLUMN)
    if len(parts) not in lengths or not parts[0] or (key != "recode" and not all(parts)):
        raise UserError(
            f"cannot read the rule {printable(text)!r} of {key}",
            "only the first option begins with #, and further ones with &"
            if "#" in text
            else f"write {form}; within a name, : is written %3A, | is %7C and @ is %40",
        )
    return Rule(key, parts[0], tuple(parts[1:]), site)


def factor_and_offset(rule: Rule) -> tuple[float, float]:
    """Return the two numbers of a conversion, which may be fractions. Raises UserError."""
    try:
        fractions = [part.partition("/") for part in (*rule.parts, "0")[:2]]
        factor, offset = (float(above) / float(below or 1) for above, _, below in fractions)
    except (ValueError, ZeroDivisionError):
        factor = offset = math.nan
    if not factor or not math.isfinite(factor + offset):
        raise UserError(
            "cannot convert by " + options_text([rule]),
            "write a factor other than 0 and an offset, as 0.0259 or 5/9, with a decimal point",
        )
    return factor, offset


def rules_of(given: Dialect, stored: Dialect | None = None) -> tuple[Rule, ...]:
    """Return the `given` rules, and the `stored` ones that they do not replace. The rules of
    single sites come last. Raises UserError."""
    rules = []
    for key in FORMS:
        own, before = ((getattr(d, key, None) or "").split("|") for d in (given, stored))
        if len(own) + len(before) > MAX_RULES:
            raise UserError(f"{key} has more than {MAX_RULES:,} rules", "correct the file instead")
        if NONE_STORED not in own:
            rules += [parsed(key, text)._replace(stored=True) for text in before if text]
        rules += [parsed(key, text) for text in own if text not in ("", NONE_STORED)]
    return _latest(rules)


def _latest(rules: Iterable[Rule]) -> tuple[Rule, ...]:
    ordered = {rule.subject: rule for rule in rules}.values()
    return tuple(sorted(ordered, key=lambda rule: (bool(rule.site), not rule.stored)))


def for_site(rules: Sequence[Rule], names: Iterable[str]) -> tuple[Rule, ...]:
    """Return the rules that hold for the site of these `names`, which then name no site."""
    own = {"", *(canonical(name).casefold() for name in names)}
    return _latest(r._replace(site="") for r in rules if canonical(r.site).casefold() in own)


def names_of_file(source: str) -> list[str]:
    """Return what the site of a file may be called: its stem, with some folders or with none."""
    parts = Path(source.removesuffix(".gz")).absolute().with_suffix("").parts
    return [*("/".join(parts[-count:]) for count in range(1, len(parts))), source]


def with_rules(dialect: Dialect, rules: Sequence[Rule]) -> Dialect:
    """Return a dialect that has these rules and no others."""
    texts: dict[str, Any] = {
        key: "|".join(rule.written() for rule in rules if rule.key == key) or None for key in FORMS
    }
    return replace(dialect, **texts)


def options_text(rules: Sequence[Rule]) -> str:
    """Return rules as the options of a spec, for a message."""
    written = vars(with_rules(Dialect(), rules))
    return together(option(key, written[key].split("|")) for key in FORMS if written[key])


class Fitted(NamedTuple):
    """Rules for one header: the new name of each column, the rules that hold, each rule for cells
    with the file's names of its columns, and what the user is told."""

    names: dict[str, str]
    rules: tuple[Rule, ...] = ()
    columns: tuple[tuple[Rule, list[str]], ...] = ()
    notes: tuple[str, ...] = ()


def fitted(rules: Sequence[Rule], names: dict[str, str], source: str) -> Fitted:
    """Return the rules for a header. `names` gives, for each of its columns, the name that the
    rules know it by. Raises UserError where two columns would get one name."""
    notes = []
    renames = [
        (rule, _matches(rule.column, names))
        for rule in for_site(rules, names_of_file(source))
        if rule.key == "rename"
    ]
    # A column that has the federation's name already is no longer the one that the site had.
    agreed = {
        name_key(name)
        for rule, found in renames
        if rule.stored and not found and _matches(rule.parts[0], names)
        for name in (rule.column, rule.parts[0])
    }
    changing = (rule for rule in rules if rule.stored and rule.key in ("recode", "convert"))
    if unused := dict.fromkeys(rule for rule in changing if name_key(rule.column) in agreed):
        rules = [rule for rule in rules if rule not in unused]
        notes.append(
            f"{source} has the federation's names of some columns, so their values count as "
            "the federation's, too; not applied: " + options_text([*unused])
        )
    if kept := [rule for rule in rules if rule.stored and rule.key in ("recode", "convert")]:
        keys = dict.fromkeys(rule.key for rule in kept)
        notes.append(
            f"{source}: mended as the model has stored it, by "
            + options_text(kept)
            + "; if this file needs no mending, add "
            + together(option(key, NONE_STORED) for key in keys)
        )
    new = names | {column: rule.parts[0] for rule, found in renames for column in found}
    for rule, found in renames:
        if found and len(_matches(rule.parts[0], new)) > 1:
            raise UserError(
                f"{source} has two columns {printable(rule.parts[0])!r} by " + options_text([rule]),
                "rename the other one, too",
            )
    absent = [rule for rule, found in renames if not found]
    columns = []
    for rule in (rule for rule in rules if rule.key != "rename"):
        found = _matches(rule.column, new) or _matches(rule.column, names)
        if not found and rule.column == EVERY_COLUMN and rule.key != "convert":
            found = list(names)
        columns.append((rule, found))
        absent += [] if found else [rule]
    notes += [
        f"{source} has no column {printable(rule.column)!r}, so "
        + options_text([rule])
        + " does nothing"
        for rule in absent
        if not rule.stored
    ]
    return Fitted(new, tuple(rules), tuple(columns), tuple(notes))


def _matches(name: str, names: dict[str, str]) -> list[str]:
    """Return the columns that have exactly this name, else those with its `name_key`."""
    key, exact = name_key(name), [column for column, own in names.items() if own == name]
    return exact or [column for column, own in names.items() if name_key(own) == key]
