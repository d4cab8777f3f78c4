"""Sets aside the new files of a dry run, for the case that the real run cannot do without them."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from peer.base.dry.child import Surroundings
from peer.base.dry.mirror import inside, outside
from peer.system.files import move

_SET_ASIDE = "set-aside"


def set_aside(surroundings: Surroundings) -> None:
    """In the process of a dry run, copy what only its mirror has into its lasting folder."""
    mirror = surroundings.mirror
    with surroundings.diversion.paused():
        for real in [*mirror.new_paths()]:
            kept = inside(surroundings.folder / _SET_ASIDE, real)
            if mirror.of(real).is_dir():
                kept.mkdir(parents=True, exist_ok=True)
            elif mirror.of(real).is_file():
                kept.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(mirror.of(real), kept)


def make_real(folder: Path) -> bool:
    """Put what is set aside in the `folder` of a `DryProcess` at its real paths, where nothing is
    there yet. Tell whether anything was set aside."""
    root = folder / _SET_ASIDE
    for kept in sorted(root.rglob("*")):
        real = outside(root, kept)
        if kept.is_dir():
            real.mkdir(exist_ok=True)
        elif not os.path.lexists(real):
            unfinished = real.with_name(f".{real.name}.{os.getpid()}")  # other peers may read it
            shutil.copy2(kept, unfinished)
            move(unfinished, real)
    return root.exists()
