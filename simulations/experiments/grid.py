"""Reads what a command varies: seeds, and grids of keys with values, written as KEY=V1,V2."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterator, Sequence
from typing import Any

from peer.base.files.user_files import parse_toml
from peer.errors import UserError
from peer.wording import flag
from simulations.running.study import check_count

Grid = Sequence[tuple[str, Sequence[str]]]
"""Dotted keys, each with its values as they were written."""

_WORDING = {
    "--grid": ("varied", "--grid KEY=V1,V2"),
    "--set": ("set", "--set KEY=VALUE or --set KEY=V1,V2"),
}
"""For the errors of each flag: what it does to a key, and how it is written."""
_WRITE_SEEDS = "write, say, " + flag("seeds", "0,1,2") + " or " + flag("seeds", "0-9")
_SEED = re.compile("[0-9]{1,18}")


def parse_grid(texts: Sequence[str], flag: str = "--grid") -> Grid:
    """Return the grid of the texts KEY=V1,V2 that were given with `flag`. Raises UserError."""
    verb, usage = _WORDING[flag]
    grid = []
    for text in texts:
        key, _, values = (part.strip() for part in text.partition("="))
        if not key or not parse_list(values):
            raise UserError(f"cannot read {text!r}", f"write {usage}")
        if flag == "--set" and key in ("method", "seed"):
            raise UserError(f"{key} is not set by --set", f"use --{key}s")
        grid.append((key, parse_list(values)))
    if len(dict(grid)) < len(grid):
        raise UserError(f"a key is {verb} twice", f"write its values as {flag} KEY=V1,V2")
    return grid


def parse_single(text: str) -> tuple[str, Any]:
    """Return the key and the one value of --set KEY=VALUE. Raises UserError."""
    ((key, values),) = parse_grid([text], "--set")
    if len(values) > 1:
        raise UserError(f"{key} has several values here", "give one: --set KEY=VALUE")
    return key, toml_value(values[0])


def combinations(grid: Grid) -> Iterator[tuple[dict[str, str], dict[str, Any]]]:
    """Yield every combination of a grid's values by key: as they were written, and as values.

    Raises UserError when there are more than a study may have runs.
    """
    check_count(math.prod(len(values) for _, values in grid))
    for chosen in itertools.product(*(values for _, values in grid)):
        texts = dict(zip(dict(grid), chosen, strict=True))
        yield texts, {key: toml_value(text) for key, text in texts.items()}


def toml_value(text: str) -> Any:
    """Return `text` read as a TOML value, else itself: partition.kind=rotation needs no quotes."""
    try:
        return parse_toml(f"value = {text}")["value"]
    except (ValueError, KeyError):
        return text


def parse_list(text: str) -> list[str]:
    """Return the parts of a text between its commas, without empty ones."""
    return [part.strip() for part in text.split(",") if part.strip()]


def parse_seeds(text: str) -> list[int]:
    """Return the numbers of 0,1,2 or of 0-2, or of both mixed. Raises UserError."""
    spans: list[range] = []
    for part in parse_list(text):
        first, dash, last = part.partition("-")
        ends = [first.strip(), (last if dash else first).strip()]
        if not all(map(_SEED.fullmatch, ends)) or int(ends[1]) < int(ends[0]):
            raise UserError(f"{text!r} are no seeds", _WRITE_SEEDS)
        spans.append(range(int(ends[0]), int(ends[1]) + 1))
    if not spans:
        raise UserError("there are no seeds", _WRITE_SEEDS)
    check_count(sum(map(len, spans)))  # before there is a number for each
    return list(itertools.chain(*spans))
