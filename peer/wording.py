"""Sentences that mention options, which a command and a call from Python write differently.

A `Phrase` is the command's text, so it can be printed, stored and sent like any other. It also
keeps its parts, from which `for_python` words it anew. `+`, `joined` and pickling keep the parts.
An f-string and the other methods of `str` leave only the command's text.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple, Self

_ARGUMENTS = {"group": "site", "method": "methods"}
"""The options that have another name in Python."""


class Option(NamedTuple):
    """An option in a sentence: the command's text, and the name and value that it stands for."""

    command: str
    name: str
    value: object


class _Choice(NamedTuple):
    command: str
    python: str | None
    rows: str | None


class Phrase(str):
    """A text in the command's words that knows which of its `parts` are options."""

    parts: tuple[str | Option | _Choice, ...]

    def __new__(cls, *parts: str | Option | _Choice) -> Self:
        """Put the parts together."""
        texts = (part if isinstance(part, str) else part.command for part in parts)
        phrase = super().__new__(cls, "".join(texts))
        phrase.parts = tuple(inner for part in parts for inner in _parts(part))
        return phrase

    def __add__(self, other: str) -> str:
        return Phrase(self, other)

    def __radd__(self, other: str) -> str:
        return Phrase(other, self)


def flag(name: str, value: object = None, *, written: str | None = None) -> Phrase:
    """Mention a flag: `--task regression`, or `task='regression'`. A switch has the value True.

    `written` is the value as the command shows it, if that differs.
    """
    command = "--" + name.replace("_", "-")
    if value is not None and value is not True:
        command += f" {written or value}"
    return Phrase(Option(command, name, value))


def option(
    name: str, value: object = None, *, written: str | None = None, mark: str = "#"
) -> Phrase:
    """Mention an option of the data: `#omit=a|b`, or `omit=['a', 'b']`.

    `written` is the value as a spec has it, if that needs escapes. The `mark` is & after another.
    """
    if value is None:
        return Phrase(Option(mark + name, name, None))
    if isinstance(value, list) and len(value) == 1:
        value = value[0]
    if written is None:
        written = _in_spec(value)
    return Phrase(Option(f"{mark}{name}={written}", name, value))


def together(options: Iterable[str]) -> Phrase:
    """Mention several options of the data: `#omit=a&keep=b`, or `omit='a', keep='b'`."""
    named = options_in(Phrase(*options))
    named[1:] = [own._replace(command="&" + own.command[1:]) for own in named[1:]]
    return joined(either("", python=", "), map(Phrase, named))


def either(command: str, *, python: str | None = None, rows: str | None = None) -> Phrase:
    """Return words that differ by more than the spelling of an option.

    `rows` is for a program's rows to predict, which no option of a file can mend.
    """
    return Phrase(_Choice(command, python, rows))


def joined(separator: str, texts: Iterable[str]) -> Phrase:
    """Join the texts that are not empty, and keep their options."""
    parts = [part for text in texts if text for part in (separator, text)]
    return Phrase(*parts[1:])


def options_in(text: str) -> list[Option]:
    """Return the options that the command's text mentions."""
    found = []
    for part in _parts(text):
        if isinstance(part, Option):
            found.append(part)
        elif isinstance(part, _Choice):
            found += options_in(part.command)
    return found


def argument_of(name: str, arguments: Collection[str]) -> str | None:
    """Return which of a function's `arguments` sets an option, if any does."""
    return next((known for known in (_ARGUMENTS.get(name), name) if known in arguments), None)


def for_python(text: str, arguments: Collection[str]) -> str:
    """Word a text for a function with these `arguments`. Other options keep the command's form.

    Examples:
        >>> from peer.wording import flag, for_python, option
        >>> hint = "add " + option("omit", ["id", "name"]) + ", or " + flag("task", "regression")
        >>> print(hint)
        add #omit=id|name, or --task regression
        >>> print(for_python(hint, ["omit", "task"]))
        add omit=['id', 'name'], or task='regression'
    """

    def as_argument(named: Option) -> str:
        argument = argument_of(named.name, arguments)
        if argument is None:
            return named.command
        return f"`{argument}`" if named.value is None else f"{argument}={named.value!r}"

    return for_program(text, as_argument)


def for_program(text: str, word: Callable[[Option], str]) -> str:
    """Word a text for a Python program, with each option as `word` writes it."""
    return _worded(text, word, is_python=True)


def for_command(text: str, word: Callable[[Option], str]) -> str:
    """Return the command's text, with each option as `word` writes it."""
    return _worded(text, word, is_python=False)


def for_rows(text: str) -> Phrase:
    """Word a text so that it says what to change in a program's rows."""
    return Phrase(*map(_part_for_rows, _parts(text)))


def _parts(text: str | Option | _Choice) -> tuple[str | Option | _Choice, ...]:
    return text.parts if isinstance(text, Phrase) else (text,)


def _worded(text: str, word: Callable[[Option], str], *, is_python: bool) -> str:
    texts = []
    for part in _parts(text):
        if isinstance(part, _Choice):
            chosen = part.python if is_python and part.python is not None else part.command
            texts.append(_worded(chosen, word, is_python=is_python))
        else:
            texts.append(word(part) if isinstance(part, Option) else part)
    return "".join(texts)


def _in_spec(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "|".join(value) if isinstance(value, list) else str(value)


def _part_for_rows(part: str | Option | _Choice) -> str | Option | _Choice:
    return part.rows if isinstance(part, _Choice) and part.rows is not None else part
