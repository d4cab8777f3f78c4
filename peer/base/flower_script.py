"""Finds a Flower client without an app's folder: a name in a module, a script, or an object.

Nothing here imports Flower or runs the script; `peer.learning.flower.scripts` does.
"""

from __future__ import annotations

import re
import sys
import uuid
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

from peer.base.user_code import HELD
from peer.errors import UserError

MAIN = "__main__"
"""The name of a script that is run as a whole, and the module of the user's own program."""
CLIENTS = "a ClientApp, a client_fn or a NumPyClient"
NOWHERE = HELD.removesuffix(":")
"""The module of an object that is no variable of any."""
_NAMED = re.compile(r"(?P<module>[^.:][^:]*?)(?P<file>\.py)?(:(?P<name>[\w.]+))?")


class Script(NamedTuple):
    """The client `attribute` of a `module`, which is looked for in `folder` first."""

    folder: str
    module: str
    attribute: str


def script_at(path: Path) -> Script | None:
    """Return the script of a path that ends in MODULE:NAME, FILE.py:NAME or FILE.py, and None for
    any other path. Raises UserError if the file is missing."""
    named = _NAMED.fullmatch(path.name)
    if path.is_dir() or named is None or not (named["file"] or named["name"]):
        return None
    folder, module = path.parent.resolve(), named["module"]
    if named["file"]:
        if not (file := folder / f"{module}.py").is_file():
            raise UserError(f"there is no Flower script {file}", "check its path")
        while (folder / "__init__.py").is_file() and folder.name.isidentifier():
            folder, module = folder.parent, f"{folder.name}.{module}"
    return Script(_own(folder), module, named["name"] or MAIN)


def script_of(client: Any) -> Script:
    """Return the script of an object. Raises UserError if it is plainly no client."""
    if not (callable(client) or hasattr(client, "to_client")):
        raise UserError(
            f"flower cannot be of type {type(client).__name__}", f"give an app's folder, {CLIENTS}"
        )
    module, attribute = _home_of(client) or (NOWHERE, f"flower_{uuid.uuid4().hex[:12]}")
    folder = Path.cwd()
    if file := getattr(sys.modules.get(module), "__file__", None):
        depth = module.count(".") + (Path(file).stem == "__init__")
        folder = Path(file).resolve().parents[depth]
    return Script(_own(folder), module, attribute)


def servers_in(module: str) -> tuple[Any, ...]:
    """Return the ServerApps among the variables of a module, if that is imported."""
    variables = vars(sys.modules[module]).values() if module in sys.modules else ()
    servers = {id(value): value for value in variables if type(value).__name__ == "ServerApp"}
    return tuple(servers.values())


def _own(folder: Path) -> str:
    """What lies in a script's folder is imported anew for each run, and no library must be."""
    return str(Path.cwd() if folder.name.endswith("-packages") else folder)


def _home_of(client: Any) -> tuple[str, str] | None:
    """Return a module that has the client as a variable, and that variable's name.

    One that also has a ServerApp comes first, and then one that other programs can import.
    """
    homes = []
    for name, module in [*sys.modules.items()]:
        if not issubclass(type(module), ModuleType) or name == "__mp_main__":
            continue
        variables = {**object.__getattribute__(module, "__dict__")}  # a lazy module stays unloaded
        if keys := [key for key, own in variables.items() if own is client and key[0] != "_"]:
            has_server = any(type(own).__name__ == "ServerApp" for own in variables.values())
            is_foreign = name != getattr(client, "__module__", None)
            homes.append((not has_server, name == MAIN, is_foreign, name, keys[0]))
    return min(homes)[-2:] if homes else None
