"""Takes the user's project to Ray's nodes: the working directory, and a Flower app's folder.

It travels as Ray's `working_dir`, one level down, where a user's peer.py hides nothing. Files keep
their whole paths there, so relative paths between the two folders hold. Each run has its own copy,
since runs at the same time would spoil the files that their code writes.
"""

from __future__ import annotations

import glob
import json
import os
import shutil
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import chdir, contextmanager
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any
from zipfile import ZipFile

from peer.base.logs import warn_once
from peer.base.progress import tell
from peer.base.sources import Sources
from peer.base.user_code import import_module
from peer.data.sources.registry import reader_of
from peer.errors import UserError
from peer.learning.kinds.kind import kind_of
from peer.metrics.formatting import human_bytes
from peer.wording import flag
from simulations.engine import children
from simulations.running.maker import ComputeOptions
from simulations.running.ray_files import RAYIGNORE, Selection

_FILES = "panmesh-project"
_LAYOUT = "panmesh-project.json"
_STAND_IN = b"\xff\x00 panmesh has not sent this file to the node"
"""In place of a withheld file. It is no text and of no format, so that even a reader fails which
does not open files through Python."""


def project_folders(modules: Sequence[str], sources: Sources) -> list[Path]:
    """Return the folders that runs need; none without code of the user's. Raises UserError."""
    here = Path.cwd()
    imported = [import_module(name, "--import") for name in modules]
    if (app := sources.flower) is not None:
        if not app.is_importable:
            raise UserError(
                f"{app.name} is an object of this program, which no node has",
                "put it into a file and name it: " + flag("flower", "MODULE:NAME"),
            )
        return sorted({here, Path(app.folder)})
    places = filter(None, map(_place_of, imported))
    has_own_code = any(place.is_relative_to(here) for place in places)
    return [here] if has_own_code or not kind_of(sources).reads_samples else []


def runtime_environment(folders: Sequence[Path], sources: Sources, scratch: Path) -> dict[str, Any]:
    """Return Ray's runtime environment, with an archive in `scratch`. Raises UserError."""
    # Without a working_dir, Ray puts these first on its workers' search path.
    first = (Path.cwd(), Path(sys.argv[0]).resolve().parent)
    if not folders and not any(children.hides_panmesh(str(place)) for place in first):
        return {}
    selection = _selection(folders, sources) if folders else Selection()
    file = scratch / "project.zip"
    with ZipFile(file, "w", strict_timestamps=False) as archive:
        archive.writestr(_LAYOUT, json.dumps(_layout(selection)))
        for path in (*sorted(selection.folders), *selection.sent):
            archive.write(path, f"{_FILES}{path}")
    if folders:
        size, names = human_bytes(sum(selection.sent.values())), " and ".join(map(str, folders))
        tell(f"Files for the nodes: {len(selection.sent):,} of {names}, {size}.")
    return {"working_dir": str(file)}


def _selection(folders: Sequence[Path], sources: Sources) -> Selection:
    """Return the files of the folders, and in any case the imported modules. Raises UserError."""
    here = Path.cwd()
    imported = []
    for module in [*sys.modules.values()]:
        if (place := _place_of(module)) and place.is_relative_to(here):
            imported.append(Path(module.__dict__["__spec__"].origin))
    # Python itself may be installed below a home.
    imported = [file for file in imported if not file.is_relative_to(sysconfig.get_path("stdlib"))]

    selection = Selection(_data_files(sources))
    try:
        for folder in folders:
            selection.add(folder)
    except UserError as error:
        if not kind_of(sources).reads_samples:  # a node would lack its data
            raise
        warn_once(f"{error.message}; so they get only the modules that are imported")
        selection = Selection(selection.read_here)
        for file in imported:
            if file.stem == "__init__":  # whole, with its data and what it imports later
                selection.add(file.parent)
    for file in filter(Path.is_file, imported):
        selection.add_module(file, here)
    return selection


def _data_files(sources: Sources) -> set[Path]:
    """Return what --data names. A table may have columns that no run is to see."""
    if not isinstance(sources.data, str) or not kind_of(sources).reads_samples:
        return set()
    patterns = reader_of(sources)[1].parts
    names = [name for own in patterns for name in (own, *glob.glob(own, recursive=True))]  # noqa: PTH207 - it may be absolute
    return {Path(os.path.normpath(Path.cwd() / name)) for name in names}


def _layout(selection: Selection) -> dict[str, Any]:
    """Return what a node must know beside the files."""
    here, searched = Path.cwd(), [Path(entry).resolve() for entry in sys.path]
    library = Path(sysconfig.get_path("stdlib")).resolve()
    is_here_first = library in searched and here in searched[: searched.index(library)]
    # An editable installation finds its package, such as one in src/, without sys.path.
    searched += filter(None, map(_place_of, [*sys.modules.values()]))
    own = [place for place in dict.fromkeys(searched) if place in selection.folders]
    return {
        "directory": str(here),
        "searched_first": [str(place) for place in own if place != here or is_here_first],
        "withheld": {str(path): reason for path, reason in selection.withheld.items()},
    }


def _place_of(module: ModuleType) -> Path | None:
    """Return the folder from which a module was imported, unless it is an installed one."""
    # Not getattr: lazy modules of libraries answer it by importing.
    spec = getattr(module, "__dict__", {}).get("__spec__")
    if spec is None or not spec.has_location or "-packages/" in spec.origin:
        return None
    file = Path(spec.origin)
    depth = spec.name.count(".") + (file.stem == "__init__")
    is_ours = spec.name.partition(".")[0] in children.NAMES
    return None if is_ours or depth >= len(file.parents) else file.parents[depth]


class ProjectCopy:
    """The project on a node, where each of its paths begins with `base`."""

    current: ProjectCopy | None = None
    """The one in which this process works."""

    def __init__(self, base: str) -> None:
        """Copy it from Ray's working directory."""
        self.base = base
        layout = json.loads(Path(_LAYOUT).read_bytes())
        self.directory: str = base + layout["directory"]
        self.searched_first = [base + place for place in layout["searched_first"]]
        self._withheld = {base + path: reason for path, reason in layout["withheld"].items()}
        self._missed = ""
        shutil.copytree(_FILES, base, dirs_exist_ok=True)
        for path in self._withheld:
            Path(path).write_bytes(_STAND_IN)

    def watch(self, event: str, arguments: tuple[Any, ...]) -> None:
        """An audit hook, which raises UserError when a withheld file is read."""
        if event != "open" or isinstance(arguments[0], int):
            return
        name, _, flags = arguments
        path = os.path.abspath(os.fsdecode(name))  # noqa: PTH100 - every open pays for this
        if path not in self._withheld or flags & (os.O_WRONLY | os.O_TRUNC):
            return
        # The run may have replaced it by a file of its own.
        if Path(path).is_file() and Path(path).stat().st_size == len(_STAND_IN):
            self._missed = path
            self.check()

    def check(self) -> None:
        """Raise UserError if a withheld file was read, even if the user's code has caught that."""
        if self._missed:
            name = os.path.relpath(self._missed, self.directory)
            line = "!PATH in the app's" if name.startswith("../") else f"!{name} in"
            raise UserError(
                f"your code reads {name}, which is not sent: {self._withheld[self._missed]}",
                f"to send it, write the line {line} {RAYIGNORE}",
            )


@contextmanager
def in_project() -> Iterator[None]:
    """Let a process of a node work in a new copy of the project. It can do so only once."""
    # Within Ray's folder, which Ray removes even if this process is killed.
    with tempfile.TemporaryDirectory(dir=Path.cwd(), ignore_cleanup_errors=True) as base:
        ProjectCopy.current = copy = ProjectCopy(base)
        sys.addaudithook(copy.watch)
        sys.path[:] = [*copy.searched_first, *sys.path, copy.directory]
        with chdir(copy.directory):
            yield


def on_this_node(compute: ComputeOptions) -> ComputeOptions:
    """Return the options with their Flower app in this process's copy of the project."""
    if (app := compute.sources.flower) is None or ProjectCopy.current is None:
        return compute
    moved = replace(app, folder=ProjectCopy.current.base + app.folder)
    # The digest has come along in its cache. It names the run, so it must not follow the folder.
    vars(moved)["digest"] = app.digest
    return replace(compute, sources=compute.sources.with_flower(moved))
