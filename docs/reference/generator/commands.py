"""The pages of the three programs. An option is described once, where it first occurs."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any

import typer

from generator.markup import IncompleteError, listed, page, paragraph, table
from generator.values import with_default
from peer.cli.help.options import ARGUMENTS, COMPLETION, OPTIONS, Option, options_of
from peer.cli.help.page import paragraphs_of
from peer.cli.parsing import name_of
from peer.settings import PeerSettings
from simulations.cli.programs import PROGRAMS

Homes = dict[tuple[str, str], str]
"""By an option's usage and text, the command under which it is described."""


def command_pages() -> dict[str, str]:
    """Return the page of each program, by file name. Raises IncompleteError."""
    homes: Homes = {}
    pages = {}
    for name in ("peer", "simulate", "bootstrap"):
        program = typer.main.get_command(import_module(f"{PROGRAMS[name].package}.main").app)
        pages[f"{name}.md"] = page(f"`{name}`", sections(program, name, homes))
    return pages


def sections(command: Any, path: str, homes: Homes) -> Iterator[str]:
    """Yield what the command of the words `path` does, its options, and its commands."""
    options = [option for option in options_of(command) if option.heading != COMPLETION]
    for part in (command, *options):
        if not part.help:
            raise IncompleteError(f"{path}: {part.name} has no help")
    yield from map(paragraph, paragraphs_of(command))
    if path == "peer":
        homes.update({(option.usage, option.text): path for option in options})
        yield from settings_section(options)
    else:
        yield from option_lists(options, path, homes)
    below = getattr(command, "commands", {})
    grouped = [name for group in command.outline.groups.values() for name in group]
    for name in dict.fromkeys([*grouped, *below]):
        yield f"{'###' if ' ' in path else '##'} `{path} {name}`"
        yield from sections(below[name], f"{path} {name}", homes)


def option_lists(options: Sequence[Option], path: str, homes: Homes) -> Iterator[str]:
    """Yield lists of the options that are new, and then links to the others."""
    items: dict[str, list[str]] = {OPTIONS: []}
    elsewhere: dict[str, list[str]] = {}
    for option in options:
        home = homes.setdefault((option.usage, option.text), path)
        # A link would hide the variable that only this program reads.
        if home == path or (option.variable and not path.startswith(home.partition(" ")[0])):
            heading = OPTIONS if option.heading == ARGUMENTS else option.heading
            items.setdefault(heading, []).append(item(option))
        else:
            # An option such as --local/--ask has two flags.
            flags = [word.rstrip(",") for word in option.usage.split() if word.startswith("--")]
            elsewhere.setdefault(home, []).extend(flags or [option.name])
    for heading, lines in items.items():
        if heading != OPTIONS:
            yield f"{heading}:"
        yield "\n".join(lines)
    links = [f"[{listed(names)}]({address(home, path)})" for home, names in elsewhere.items()]
    if links:
        yield paragraph(f"{'Also' if any(items.values()) else 'Options'}: {'; '.join(links)}.")


def item(option: Option) -> str:
    """Return an option as an item of a list."""
    variable = f" (`{option.variable}`)" if option.variable else ""
    return paragraph(f"`{option.usage}`{variable}: {option.text}", "- ")


def address(target: str, origin: str) -> str:
    """Return the address of one command's section, for a link in that of another."""
    program = target.partition(" ")[0]
    file = "" if origin.startswith(program) else f"{program}.md"
    return f"{file}#{target.replace(' ', '-')}"


def settings_section(options: Sequence[Option]) -> Iterator[str]:
    """Yield the section of a peer's settings, which are also the options of `peer` itself."""
    fields = dict(PeerSettings.model_fields)
    yield "## Settings"
    yield paragraph(
        "These are the options of `peer` and the fields of `PeerSettings`, with their defaults. "
        "A setting's variable is `PANMESH_` and its name in capitals; commas separate its values. "
        "The state remembers `share`, `epsilon` and "
        "`members`."
    )
    rows = []
    for option in options:
        name = name_of(option.name)
        if field := fields.pop(name, None):
            key = f"`{name}`" if field.default is False else with_default(name, field)
            rows.append((key, f"`{option.usage}`: {option.text}"))
    for name, field in fields.items():
        if not field.description:
            raise IncompleteError(f"PeerSettings.{name} has no description")
        rows.append((with_default(name, field), field.description))
    yield table(("setting", "option and meaning"), rows)
    yield "\n".join(
        item(option) for option in options if name_of(option.name) not in PeerSettings.model_fields
    )
