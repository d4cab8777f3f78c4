"""Finds the files on which the results of a Flower app or script depend, without running it."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

MOST_BYTES = 100_000
"""[choice] A larger file holds data, and no settings."""
_SUFFIXES = (".yaml", ".yml", ".json", ".toml")
_IMPORT = re.compile(r"^[ \t]*(?:from|import)[ \t]+([\w., ]+(?:\([^)]*\))?)", re.MULTILINE)
_FILE_NAME = re.compile(r"(?<![\w./-])[\w./-]+\.(?:ya?ml|json|toml)\b")
_WRITES = re.compile(r"""["'][wax][bt+]?["']|\b(write|dump|save|to_json)\w*\(""")
_OF_SETTINGS = re.compile("(conf|config|configuration|cfg|setting)s?", re.IGNORECASE)
_OF_RESULTS = re.compile(
    "(?<![a-z])(result|metric|history|output|out|run|log|summary|report|score|stat|state|"
    "checkpoint|loss|losses|accuracy)s?(?![a-z])",
    re.IGNORECASE,
)


def joined(files: Iterable[Path]) -> bytes:
    """Return the contents of those files that can be read, in the order of their paths."""
    readable = (file for file in files if os.access(file, os.R_OK) and file.is_file())
    return b"\0".join(file.read_bytes() for file in sorted(readable))


def imported_names(code: bytes) -> set[str]:
    """Return the words of the lines in which some code imports."""
    lines = _IMPORT.findall(code.replace(b"\0", b"\n").decode(errors="replace"))
    return {*re.findall(r"\w+", " ".join(lines))}


def imported_files(first: Path, places: Sequence[Path]) -> list[Path]:
    """Return a Python file, and those in `places` that it seems to import, also through others."""
    files = [first]
    for file in files:  # the list grows meanwhile
        for name in imported_names(joined([file])):
            for place in {*places, file.parent}:
                found = [*place.glob(f"{name}.py"), *place.glob(f"{name}/*.py")]
                files += [own for own in found if own not in files]
    return files


def settings_files(places: Collection[Path], text: str) -> set[Path]:
    """Return the small YAML, JSON and TOML files in or near `places` that seem to hold settings.

    These are all in a folder such as conf, YAML beside the code, and what the `text` of the code
    and the configs names. Apps also write such files, which are told by their names and by the
    line that names them.
    """
    read: set[str] = set()
    written: set[str] = set()
    for line in text.splitlines():
        names = _FILE_NAME.findall(line)
        (written if names and _WRITES.search(line) else read).update(names)
    found: set[Path] = set()
    for place in places:
        folders = [own for own in place.glob("[!.]*") if os.access(own, os.X_OK) and own.is_dir()]
        for folder in folders:
            if _OF_SETTINGS.fullmatch(folder.name):
                found.update(folder.rglob("*.*"))
        near = [place, *(own for own in folders if not _OF_RESULTS.search(own.name))]
        names = [*read, *(own.name for own in place.glob("[!.]*.y*ml"))]
        inputs = [name for name in names if name not in written and not _is_result(name)]
        found.update(place / name for name in inputs)
        found.update(folder / name for folder in near for name in read.intersection(inputs))
    return {file for file in found if file.suffix in _SUFFIXES and _is_small(file)}


def _is_result(name: str) -> bool:
    says_settings = re.search("conf|setting|param", Path(name).name, re.IGNORECASE)
    return bool(_OF_RESULTS.search(str(Path(name).parent) if says_settings else name))


def _is_small(file: Path) -> bool:
    try:
        return file.stat().st_size <= MOST_BYTES
    except OSError:
        return False
