"""Names the clash where peer, bootstrap or simulations hides a user's code of the same name."""

from __future__ import annotations

import sys
from pathlib import Path

from peer.errors import NameClashError

_PACKAGES = ("peer", "bootstrap", "simulations")
_ROOT = Path(__file__).parents[2]


class _LastFinder:
    """Is asked for a module only after every other finder has failed, and finds none itself."""

    def find_spec(self, fullname: str, *_: object, **__: object) -> None:
        refuse_if_hidden(fullname, folders_count=True)
        # `from simulations import f` ends here, too, if f is a function of a hidden module.
        refuse_if_hidden(fullname.rpartition(".")[0])


def explain_name_clashes() -> None:
    """Let an import that fails because panmesh hides the user's file raise NameClashError."""
    sys.meta_path.append(_LastFinder())


def refuse_if_hidden(module: str, *, folders_count: bool = False) -> None:
    """Raise NameClashError if the user has this `module`, but its package is imported from panmesh.

    A folder without __init__.py may hold only data, so it is a module only if `folders_count`.
    """
    package = module.partition(".")[0]
    if package not in _PACKAGES:
        return
    imported_file = getattr(sys.modules.get(package), "__file__", None)
    if imported_file is None or Path(imported_file).parent != _ROOT / package:
        return
    for folder in sys.path:
        if _exists(Path(folder, "panmesh.py")):  # this installation, or another checkout
            continue
        stem = Path(folder, *module.split(".")).absolute()
        places = [stem / "__init__.py", stem.with_suffix(".py")]
        if folders_count:
            places.append(stem)
        for place in places:
            if _exists(place):
                # The error has no `name`: with one, `from simulations import data` would drop it.
                raise NameClashError(
                    f"{package} is a package of panmesh, and hides your {place}; "
                    f"give your {package} another name"
                )


def _exists(path: Path) -> bool:
    try:
        return path.exists()
    except OSError:  # an import, too, passes over a folder that it may not read
        return False
