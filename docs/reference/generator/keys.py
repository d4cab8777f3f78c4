"""The pages of the keys of plans and scenarios."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, NamedTuple, get_args, get_origin

from pydantic import BaseModel

from generator.markup import IncompleteError, page, paragraph, table
from generator.values import LEGEND, is_table, type_of, with_default
from peer.plan import Plan
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.spec.script import EVENTS, Happening
from simulations.scenarios.spec.topology import KINDS, Shape


class Key(NamedTuple):
    """A key in words: its name with its default, and its values with its meaning."""

    name: str
    text: str


def plan_page() -> str:
    """Return the page of a plan's keys. Raises IncompleteError."""
    opening = paragraph(
        "A *plan* is the TOML file that all peers of a federation follow. The bootstrap node gives "
        "it to every peer; without a node, give all peers the same file. Peers refuse each other "
        "if the hashes of their plans differ. [Methods](methods.md) explains the methods, and the "
        f"[glossary](../guides/glossary.md) the terms. {LEGEND}"
    )
    tables = [name for name, field in Plan.model_fields.items() if is_table(field.annotation)]
    blocks = [
        opening,
        "## The federation",
        key_table(Plan, without=tables),
        *sections(Plan, key_table, {}),
    ]
    return page("Keys of a plan", blocks)


def scenario_page() -> str:
    """Return the page of a scenario's keys. Raises IncompleteError."""
    opening = paragraph(
        "A *scenario* is a TOML file that scripts a simulated network and its failures. "
        "[Experiments](experiments.md#scenarios) explains how peers are named, what a distribution "
        f"is, and what happens when. {LEGEND}"
    )
    fields = Scenario.model_fields
    tables = {name for name, field in fields.items() if tables_in(field.annotation)} - {"plan"}
    blocks = [
        opening,
        "## The file",
        key_list(Scenario, without=tables),
        "## `[topology]`",
        "Every kind of topology has these keys:",
        key_list(Shape),
        "The kinds, with their own keys:",
        variants(KINDS, Shape, "kind"),
        *sections(Scenario, key_list, {}, without={"plan", "topology", "script"}),
        "## `[[script]]`",
        "Every event has one of these keys:",
        key_list(Happening),
        "The events, with their own keys:",
        variants(EVENTS, Happening, "do"),
    ]
    return page("Keys of a scenario", blocks)


def sections(
    model: type[BaseModel],
    layout: Callable[..., str],
    titles: dict[type, str],
    path: str = "",
    without: Collection[str] = (),
) -> Iterator[str]:
    """Yield a section for each table within a model. `titles` collects those described so far."""
    for name, field in model.model_fields.items():
        for inner in [] if name in without else tables_in(field.annotation):
            is_repeated = get_origin(field.annotation) in (list, tuple)
            title = f"`[[{path}{name}]]`" if is_repeated else f"`[{path}{name}]`"
            yield f"{'###' if path else '##'} {title}"
            if inner in titles:
                yield f"As {titles[inner]}."
                continue
            titles[inner] = title
            yield paragraph(said_of(inner))
            yield layout(inner)
            yield from sections(inner, layout, titles, f"{path}{name}.")


def tables_in(annotation: Any) -> list[type[BaseModel]]:
    """Return the tables that a type is, may be, or is a list of."""
    if is_table(annotation):
        return [annotation]
    return [inner for part in get_args(annotation) for inner in tables_in(part)]


def variants(kinds: Sequence[type[BaseModel]], base: type[BaseModel], tag: str) -> str:
    """Return a list of the kinds of a table, each with the keys that the `base` lacks."""
    items = []
    latest: dict[str, Key] = {}
    for kind in kinds:
        (name,) = get_args(kind.model_fields[tag].annotation)
        items.append(paragraph(f'`{tag} = "{name}"`: {said_of(kind)}', "- "))
        keys = []
        for key in keys_of(kind, {tag, *base.model_fields}):
            keys.append(Key(key.name, "as above") if latest.get(key.name) == key else key)
            latest[key.name] = key
        items += [paragraph(f"{key.name}: {key.text}", "    - ") for key in merged(keys)]
    return "\n".join(items)


def key_table(model: type[BaseModel], *, without: Collection[str] = ()) -> str:
    """Return a table of a model's keys."""
    return table(("key", "meaning"), merged(keys_of(model, without)))


def key_list(model: type[BaseModel], *, without: Collection[str] = ()) -> str:
    """Return a list of a model's keys."""
    keys = merged(keys_of(model, without))
    return "\n".join(paragraph(f"{key.name}: {key.text}", "- ") for key in keys)


def merged(keys: Iterable[Key]) -> list[Key]:
    """Return the keys, with one entry for all that are described alike."""
    names: dict[str, list[str]] = {}
    for key in keys:
        names.setdefault(key.text, []).append(key.name)
    return [Key(", ".join(alike), text) for text, alike in names.items()]


def keys_of(model: type[BaseModel], without: Collection[str] = ()) -> Iterator[Key]:
    """Yield the keys of a model. Raises IncompleteError for one without a description."""
    for name, field in model.model_fields.items():
        if name in without:
            continue
        if not field.description:
            raise IncompleteError(f"{model.__name__}.{name} has no description")
        is_type_evident = isinstance(field.default, bool) or field.description.startswith("as in [")
        values = "" if is_type_evident else f"; *{type_of(field)}*"
        yield Key(with_default(field.alias or name, field), field.description + values)


def said_of(model: type[BaseModel]) -> str:
    """Return the first paragraph of a docstring. Raises IncompleteError when there is none."""
    if not model.__doc__:
        raise IncompleteError(f"{model.__name__} has no docstring")
    return inspect.cleandoc(model.__doc__).split("\n\n")[0]
