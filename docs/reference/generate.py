"""Write the pages of reference that follow from the code: keys of plans and scenarios, commands.

    python docs/reference/generate.py [--check]

`make docs` runs it. A key, an option or a command without a description ends it with exit code 1,
so that the reference stays complete. With --check (`make check`) it writes nothing, and a page that
is not as the code ends it so, too.
"""

from __future__ import annotations

import enum
import inspect
import sys
import types
from collections.abc import Collection, Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from pydantic import BaseModel
from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined
from typer import Typer
from typer.models import ArgumentInfo, OptionInfo

from peer.plan import Plan
from peer.plan.tables.data import ColumnEncoding, Encoding, Scale
from peer.settings import PeerSettings
from simulations.scenarios.spec.devices import DeviceClass
from simulations.scenarios.spec.links import Between
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.spec.script import EVENTS, Happening
from simulations.scenarios.spec.topology import KINDS, Shape
from simulations.scenarios.spec.values import Distribution, Selector

HERE = Path(__file__).parent
NOTE = "<!-- Made by generate.py beside this file from the code: change it there. -->\n"
WORDS = {
    int: "whole number",
    float: "number",
    bool: "true or false",
    str: "text",
    Path: "path",
    Distribution: "number or distribution",
}
SIGNS = {"ge": ">=", "gt": ">", "le": "<=", "lt": "<"}
COMMANDS = {
    "peer": "peer.cli.main",
    "bootstrap": "bootstrap.cli.main",
    "simulate": "simulations.cli.main",
}


class IncompleteError(Exception):
    """Something that a reader needs has no description."""


def main(*, check: bool) -> None:
    """Write every page, or check that it is as the code. Exits with 1 where something is wrong."""
    try:
        made = pages()
    except IncompleteError as error:
        sys.exit(f"error: {error}")
    for name, text in made.items():
        page = HERE / name
        if not check:
            page.write_text(text, encoding="utf-8")
        elif not page.exists() or page.read_text(encoding="utf-8") != text:
            sys.exit(f"error: {page} is not as the code\nhint: make docs writes it")


def pages() -> dict[str, str]:
    """Return the pages, by file name. Raises IncompleteError."""
    commands = {f"{name}.md": command_page(name) for name in COMMANDS}
    commands["peer.md"] += f"\n{settings_section()}"
    return {"plan.md": plan_page(), "scenario.md": scenario_page(), **commands}


# Keys


def plan_page() -> str:
    """Return the page of a plan's keys."""
    parts = [
        f"{NOTE}\n# Keys of a plan\n",
        "A plan is the TOML file that all peers of a federation follow. This page lists every key "
        "with its type, its range and its default. [Plans](methods/plans.md) explains the methods, "
        "and the [glossary](glossary.md) the terms and symbols.\n",
        "## The federation\n",
        *key_table(Plan),
    ]
    for name, table in tables_of(Plan):
        parts += [f"## `[{name}]`\n", f"{said_of(table)}\n", *key_table(table)]
        if table is Encoding:
            parts += ["### `[encoding.target]`\n", f"{said_of(Scale)}\n", *key_table(Scale)]
            parts += ["### `[[encoding.columns]]`\n", f"{said_of(ColumnEncoding)}\n"]
            parts += key_table(ColumnEncoding)
    return "\n".join(parts)


def scenario_page() -> str:
    """Return the page of a scenario's keys."""
    parts = [
        f"{NOTE}\n# Keys of a scenario\n",
        "A scenario scripts a simulated network and its failures. This page lists every key with "
        "its type, its range and its default. [Scenarios](../research/scenarios.md) explains how "
        "peers are named, what a distribution is, and what happens when.\n",
        "## The file\n",
        *key_table(Scenario, deep=False),
        "## `[topology]`\n",
        "Every kind of topology has these keys and those below it.\n",
        *key_table(Shape),
    ]
    parts += variants(KINDS, Shape, "kind")
    fields = Scenario.model_fields
    parts += ["## `[links]`\n", *described(fields["links"]), "### `[[links.between]]`\n"]
    parts += [f"{said_of(Between)}\n", *key_table(Between)]
    parts += ["## `[peers]`\n", *described(fields["peers"]), "### `[[peers.classes]]`\n"]
    parts += [f"{said_of(DeviceClass)}\n", *key_table(DeviceClass)]
    parts += ["## `[coordinator]`\n", *described(fields["coordinator"]), "## `[[script]]`\n"]
    parts += ["Every event has one of these keys, and those below it.\n", *key_table(Happening)]
    return "\n".join([*parts, *variants(EVENTS, Happening, "do")])


def described(field: FieldInfo) -> list[str]:
    """Return what is said of a table, and its keys."""
    assert inspect.isclass(field.annotation) and issubclass(field.annotation, BaseModel)
    return [f"{said_of(field.annotation)}\n", *key_table(field.annotation)]


def variants(kinds: Sequence[type[BaseModel]], base: type[BaseModel], tag: str) -> list[str]:
    """Return a section for every kind of a table: what it is, and the keys that it alone has."""
    parts = []
    for kind in kinds:
        (name,) = get_args(kind.model_fields[tag].annotation)
        parts += [f'### `{tag} = "{name}"`\n', f"{said_of(kind)}\n"]
        parts += key_table(kind, without={tag, *base.model_fields})
    return parts


def key_table(
    model: type[BaseModel], *, without: Collection[str] = (), deep: bool = True
) -> list[str]:
    """Return a table of the keys of a model, [] where it has none.

    With `deep` its own tables are left to sections of their own. Raises IncompleteError for a key
    without a description.
    """
    apart = {name for name, _ in tables_of(model)} if deep else set()
    rows = []
    for name, field in model.model_fields.items():
        if name in apart or name in without:
            continue
        if not field.description:
            raise IncompleteError(f"{model.__name__}.{name} has no description")
        rows.append((f"`{name}`", type_of(field), default_of(field), field.description))
    return table(("key", "type", "default", "meaning"), rows)


def tables_of(model: type[BaseModel]) -> Iterator[tuple[str, type[BaseModel]]]:
    """Yield the keys of a model that are tables, with their models."""
    for name, field in model.model_fields.items():
        kind = field.annotation
        if inspect.isclass(kind) and issubclass(kind, BaseModel):
            yield name, kind


def said_of(thing: Any) -> str:
    """Return the first paragraph of a docstring. Raises IncompleteError when there is none."""
    text = inspect.getdoc(thing) if thing.__doc__ else None
    if not text:
        raise IncompleteError(f"{thing.__name__} has no docstring")
    return " ".join(text.split("\n\n")[0].split())


def type_of(field: FieldInfo) -> str:
    """Return the words for a key's type and range."""
    return kind_of(field.annotation) + bounds(field.metadata)


def member_of(annotation: Any) -> str:
    """Return the words for the type of a list's members."""
    kind, comma, limits = kind_of(annotation).partition(", ")
    return f"{kind} ({limits})" if comma and not kind.startswith(("[", "one of")) else kind


def kind_of(annotation: Any) -> str:
    """Return the words for a type."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if annotation == Selector:
        return "peers"
    if origin is Annotated:
        own = [part for one in arguments[1:] for part in getattr(one, "metadata", [one])]
        return kind_of(arguments[0]) + bounds(own)
    if origin is Literal:
        return "one of " + ", ".join(f"`{value}`" for value in arguments)
    if origin in (list, tuple):
        return list_of(arguments, fixed=origin is tuple and Ellipsis not in arguments)
    if origin in (Union, types.UnionType):
        several = [part for part in arguments if part is not types.NoneType]
        return " or ".join(dict.fromkeys(map(kind_of, several)))
    is_table = inspect.isclass(annotation) and issubclass(annotation, BaseModel)
    return "table" if is_table or origin is dict else WORDS[annotation]


def list_of(members: Sequence[Any], *, fixed: bool) -> str:
    """Return the words for a list of any length, or for one of `fixed` length."""
    if fixed:
        return f"[{', '.join(map(kind_of, members))}]"
    if members[0] == Selector:
        return "list of peers"
    return f"list of {member_of(members[0])}"


def bounds(metadata: Sequence[Any]) -> str:
    """Return the words for the range of a value, "" where it has none."""
    found = {
        name: value
        for part in metadata
        for name in (*SIGNS, "min_length", "max_length", "pattern")
        if (value := getattr(part, name, None)) is not None
    }
    words = [f"{sign} {number(found[name])}" for name, sign in SIGNS.items() if name in found]
    if "max_length" in found:
        words.append(f"{found.get('min_length', 0)} to {found['max_length']} long")
    elif "min_length" in found:
        words.append(f"at least {found['min_length']} long")
    if "pattern" in found:
        words.append(f"`{found['pattern']}`")
    return "".join(f", {word}" for word in words)


def number(value: float) -> str:
    """Return a number as people write it."""
    if value >= 2**31 and value == 2 ** (int(value).bit_length() - 1):
        return f"2^{int(value).bit_length() - 1}"
    return str(int(value)) if value == int(value) and abs(value) < 1e16 else str(value)


def default_of(field: FieldInfo) -> str:
    """Return the default of a key, "" where the meaning says what happens without it."""
    value = field.default
    if value is PydanticUndefined:
        return "required"
    if value is None or value in ("", []) or isinstance(value, BaseModel):
        return ""
    if isinstance(value, Distribution):
        value = value.a
    if isinstance(value, bool):
        return f"`{str(value).lower()}`"
    return f"`{number(value) if isinstance(value, int | float) and value >= 1 else value}`"


# Commands


def command_page(name: str) -> str:
    """Return the page of a command and all its subcommands."""
    app: Typer = import_module(COMMANDS[name]).app
    return "\n".join([f"{NOTE}\n# `{name}`\n", *app_sections(app, name)])


def settings_section() -> str:
    """Return the section of a peer's settings. Raises IncompleteError."""
    rows = []
    for name, field in PeerSettings.model_fields.items():
        if not field.description:
            raise IncompleteError(f"PeerSettings.{name} has no description")
        rows.append((f"`{name}`", default_of(field), field.description))
    intro = (
        "These are the keys of a `--config` file, and the fields of `PeerSettings`. Each is also "
        "an environment variable: `PANMESH_` followed by its name in capitals.\n"
    )
    return "\n".join(["## Settings\n", intro, *table(("setting", "default", "meaning"), rows)])


def app_sections(app: Typer, path: str) -> Iterator[str]:
    """Yield the sections of a group of commands: its own options, commands and groups."""
    if app.registered_callback is not None and app.registered_callback.callback is not None:
        yield from command_section(app.registered_callback.callback)
    elif isinstance(app.info.help, str):
        yield f"{app.info.help}\n"
    for command in app.registered_commands:
        assert command.callback is not None
        own = command.name or command.callback.__name__.replace("_", "-")
        yield f"## `{path} {own}`\n"
        yield from command_section(command.callback)
    for group in app.registered_groups:
        assert group.typer_instance is not None
        yield f"## `{path} {group.name}`\n"
        yield from app_sections(group.typer_instance, f"{path} {group.name}")


def command_section(callback: Any) -> Iterator[str]:
    """Yield what a command does, and its arguments and options. Raises IncompleteError."""
    yield "\n\n".join(" ".join(part.split()) for part in paragraphs(callback)) + "\n"
    rows = []
    hints = get_type_hints(callback, include_extras=True)
    for name, parameter in inspect.signature(callback).parameters.items():
        annotation = hints[name]
        infos = [p for p in get_args(annotation) if isinstance(p, OptionInfo | ArgumentInfo)]
        if not infos or infos[0].hidden:  # the context, or a former spelling
            continue
        info = infos[0]
        if not info.help:
            raise IncompleteError(f"{callback.__name__}: {name} has no help")
        kind = get_args(annotation)[0]
        rows.append((spelling(name, info, kind), default(parameter.default), meaning(info, kind)))
    yield from table(("option", "default", "meaning"), rows)


def paragraphs(callback: Any) -> list[str]:
    """Return the paragraphs of a command's docstring. Raises IncompleteError when it has none."""
    said_of(callback)
    return (inspect.getdoc(callback) or "").split("\n\n")


def spelling(name: str, info: OptionInfo | ArgumentInfo, kind: Any) -> str:
    """Return how an option or argument is written: `--listen HOST:PORT`, `PLAN`."""
    if isinstance(info, ArgumentInfo):
        dots = "..." if get_origin(kind) is list else ""
        return f"`{info.metavar or name.upper()}{dots}`"
    plain = name.replace("_", "-")
    flag = bool in (kind, *get_args(kind))
    # The first spelling of an Option inside Annotated is kept as its default.
    given = [own for own in (info.default, *(info.param_decls or ())) if isinstance(own, str)]
    spelled = given or ((f"--{plain}/--no-{plain}",) if flag else (f"--{plain}",))
    value = "" if flag else f" {info.metavar or placeholder(kind)}"
    return ", ".join(f"`{own}{value}`" for own in spelled)


def placeholder(kind: Any) -> str:
    """Return what stands for the value of an option."""
    inner = [part for part in get_args(kind) if part is not types.NoneType]
    if inner:
        return placeholder(inner[0])
    names = {int: "INTEGER", float: "NUMBER", Path: "PATH"}
    return names.get(kind, "CHOICE" if issubclass(kind, enum.Enum) else "TEXT")


def default(value: Any) -> str:
    """Return the default of an option, "" where it has none or is off."""
    if value in (inspect.Parameter.empty, None, False, ""):
        return ""
    if value is True:
        return "on"
    return f"`{value.value if isinstance(value, enum.Enum) else value}`"


def meaning(info: OptionInfo | ArgumentInfo, kind: Any) -> str:
    """Return the help of an option with its choices and its variable of the environment."""
    parts = [str(info.help)]
    for part in (kind, *get_args(kind)):
        if inspect.isclass(part) and issubclass(part, enum.Enum):
            parts.append("One of " + ", ".join(f"`{one.value}`" for one in part) + ".")
    if info.envvar:
        parts.append(f"Or `{info.envvar}`.")
    return " ".join(parts)


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return a table in Markdown, [] without rows."""
    if not rows:
        return []
    lines = [head, ["---"] * len(head), *rows]
    escaped = ([cell.replace("|", "\\|") for cell in line] for line in lines)
    return ["\n".join(f"| {' | '.join(cells)} |" for cells in escaped) + "\n"]


if __name__ == "__main__":
    main(check="--check" in sys.argv[1:])
