"""How a drawn program prints what it sees: a line of JSON for each observation.

This file is copied beside each program, and imports nothing of panmesh.
"""

import csv
import dataclasses
import json
import re
import traceback
from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from pathlib import Path

import numpy as np
from safetensors import safe_open

MARK = "observed: "
DIGEST = re.compile(r"\b[0-9a-f]{12}\b")
"""The digest of a plan, in the name of a run's folder. Any new default changes it."""


def value(name, read):
    """Print the keys and types of a value that a program would use. Its numbers do not count."""
    _print("types", name, lambda: types_in(read()))


def attributes(name, owner, shown):
    """Print the types of the attributes that the manual has `shown`. Classes may change names."""

    def types_of(attribute):
        part = getattr(owner, attribute)
        is_plain = type(part).__module__ in ("builtins", "numpy", "pathlib") and not callable(part)
        types = {"": [_type_name(part) if is_plain else "object"]}
        if isinstance(part, Mapping) and part:  # a program would look something up in it
            types["[*]"] = ["entry"]
        return types

    for attribute in shown.split():
        _print("types", f"{name}.{attribute}", partial(types_of, attribute))
    value(f"{name} as text", lambda: str(owner))


def score(name, read):
    """Print the mean of scores, of which the highest is the best."""
    _print("score", name, lambda: _mean([*read()]))


def error(name, read):
    """Print the mean of errors as a score, with the opposite sign."""
    score(name, lambda: [None if size is None else -size for size in read()])


def exactly(name, read):
    """Print a list that must stay as it is, with its order."""
    _print("list", name, lambda: [*read()])


def files(name, read):
    """Print the names of files or of a file's tensors, of which none may come or go."""
    _print("files", name, lambda: [*read()])


def results(folder):
    """Print the files in a folder of results, and what a program would look up in each."""
    paths = sorted(path for path in Path(folder).rglob("*") if path.is_file())
    names = [DIGEST.sub("*", str(path.relative_to(folder))) for path in paths]
    value(folder, lambda: dict(zip(names, map(_content, paths), strict=True)))


def failure(name, exception):
    """Print that an exception came in place of an observation."""
    traceback.print_exception(exception)
    _print("exception", name, lambda: f"{type(exception).__name__}: {exception}")


def tensors_in(path):
    """Return the names and shapes of the tensors in an .npz or .safetensors file."""
    if Path(path).suffix == ".npz":
        return [f"{name} {array.shape}" for name, array in np.load(path).items()]
    with safe_open(path, "np") as file:
        return [f"{name} {file.get_tensor(name).shape}" for name in sorted(file.keys())]


def types_in(whole):
    """Return the names of the types at each place in a value, such as `[*]['accuracy']`.

    All items of a list have one place, since their number may change with a result.
    """
    types = defaultdict(set)

    def visit(place, part):
        types[place].add(_type_name(part))
        for step, child in _children(part):
            visit(place + step, child)

    visit("", whole)
    return {place: sorted(names) for place, names in types.items()}


def _type_name(part):
    if isinstance(part, np.generic):
        return type(part.item()).__name__
    if hasattr(part, "shape"):
        return f"{type(part).__name__} of {part.dtype} {tuple(part.shape)}"
    return "None" if part is None else type(part).__name__


def _children(part):
    if isinstance(part, Mapping):
        return [(f"[{key!r}]", child) for key, child in part.items()]
    if isinstance(part, list | tuple | set | frozenset):
        return [("[*]", child) for child in part]
    if dataclasses.is_dataclass(part):
        names = [field.name for field in dataclasses.fields(part)]
        return [(f".{name}", getattr(part, name)) for name in names if not name.startswith("_")]
    return []


def _print(kind, name, read):
    try:
        seen = read()
    except Exception as exception:
        failure(name, exception)
    else:
        print(MARK + json.dumps({"name": name, "kind": kind, "seen": seen}), flush=True)


def _mean(scores):
    return None if None in scores else float(np.mean(scores))


def _content(path):
    if path.suffix == ".json":
        return json.loads(path.read_bytes())
    if path.suffix == ".jsonl":
        return [json.loads(line) for line in path.read_bytes().splitlines()]
    if path.suffix == ".csv":
        header = next(csv.reader(path.read_text(encoding="utf-8").splitlines()), [])
        return dict.fromkeys(header, "column")
    return "file"


def observations_in(output):
    """Return the observations in a program's output, by name."""
    lines = [line.partition(MARK)[2] for line in output.splitlines() if MARK in line]
    return {observation["name"]: observation for observation in map(json.loads, lines)}
