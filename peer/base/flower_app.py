"""A Flower app as its user names it: a folder, a run config and a node config.

Nothing here imports Flower or runs the app's code; `peer.learning.flower` does.
"""

from __future__ import annotations

import hashlib
import os
import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import tomli_w

from peer.base.files.user_files import check_depth, parse_toml, text_of, user_path
from peer.base.names import shown
from peer.errors import UserError
from peer.wording import flag

PROJECT = "pyproject.toml"
Config = dict[str, bool | int | float | str]
GivenConfig = Mapping[str, Any] | Sequence[str] | str | os.PathLike[str] | None
"""A dict, texts such as 'lr=0.1 name="a b"', or the path of a TOML file."""

_FLAT = "Flower takes numbers, texts, true and false"
_SECRET = re.compile("token(?!i)|secret|passw|key|credential", re.IGNORECASE)
_QUOTED = r"\"(?:[^\"\\]|\\.)*\""
_PAIR = re.compile(rf"""({_QUOTED}|(?<![^\s="'])[^\s="']+)\s*=\s*({_QUOTED}|'[^']*'|[^\s"']+)""")


@dataclass(frozen=True)
class FlowerApp:
    """The app in the absolute `folder`. Each config is a tuple of texts KEY=VALUE, in TOML.

    `run_config` has only what replaces values of the app's pyproject.toml.
    """

    folder: str
    run_config: tuple[str, ...] = ()
    node_config: tuple[str, ...] = ()

    @classmethod
    def of(
        cls,
        folder: str | os.PathLike[str] | None,
        run_config: GivenConfig = None,
        node_config: GivenConfig = None,
    ) -> FlowerApp | None:
        """Return the app that these options name, or None. Raises UserError for a wrong config."""
        if folder is None:
            if run_config or node_config:
                given = flag("run_config") if run_config else flag("node_config")
                raise UserError(given + " is for a Flower app", "add " + flag("flower", "DIR"))
            return None
        if not isinstance(folder, str | os.PathLike):
            raise UserError(f"flower cannot be of type {type(folder).__name__}", "give its folder")
        path = user_path(os.fspath(folder)).resolve()
        return cls(
            str(path.parent if path.name == PROJECT else path),
            config_pairs(run_config, "run_config"),
            config_pairs(node_config, "node_config"),
        )

    @property
    def name(self) -> str:
        """The name of its folder."""
        return Path(self.folder).name

    @property
    def flags(self) -> list[str]:
        """The flags that name this app to a peer."""
        run = [f"--run-config={pair}" for pair in self.run_config]
        node = [f"--node-config={pair}" for pair in self.node_config]
        return ["--flower", self.folder, *run, *node]

    @cached_property
    def _project(self) -> dict[str, Any]:
        file = Path(self.folder, PROJECT)
        if not file.is_file():
            raise UserError(
                f"{self.folder} is no Flower app: there is no {PROJECT} in it",
                "give the folder that you would give to flwr run",
            )
        return dotted(_table_in(file, "the Flower app"))

    def component(self, name: str) -> str:
        """Return MODULE:ATTRIBUTE of the `serverapp` or the `clientapp`. Raises UserError."""
        path = self._project.get(f"tool.flwr.app.components.{name}")
        if not isinstance(path, str) or not re.fullmatch(r"\w[\w.-]*:[\w.]+", path):
            raise UserError(
                f"{Path(self.folder, PROJECT)} names no {name}",
                f'write {name} = "MODULE:NAME" under [tool.flwr.app.components]',
            )
        return path

    @property
    def supernodes(self) -> int | None:
        """The size of the app's default simulation, if its pyproject.toml has one."""
        default = self._project.get("tool.flwr.federations.default")
        size = self._project.get(f"tool.flwr.federations.{default}.options.num-supernodes")
        return size if isinstance(size, int) else None

    def whole_run_config(self) -> Config:
        """Return `context.run_config`. Raises UserError for a key that the app does not have."""
        table = "tool.flwr.app.config."
        own = {k.removeprefix(table): v for k, v in self._project.items() if k.startswith(table)}
        given = config_of(self.run_config)
        for key, value in given.items():
            if key not in own:
                known = f"it has {shown([*own])}" if own else f"add it to {PROJECT}"
                raise UserError(f"the app's run config has no key {key!r}", known)
            if isinstance(value, str) and not isinstance(own[key], str):
                raise UserError(
                    f"{key} of the app's run config cannot be the text {value!r}",
                    f"write it like {config_pairs({key: own[key]}, 'run_config')[0]}",
                )
        return own | given

    @property
    def summary(self) -> dict[str, Any]:
        """What the summary of a simulation notes of the app, since its plan says nothing of it."""
        configs = {
            "run_config": self.whole_run_config(),
            "node_config": config_of(self.node_config),
        }
        for config in configs.values():  # a report is passed on
            texts = [key for key, value in config.items() if isinstance(value, str)]
            config.update(dict.fromkeys(filter(_SECRET.search, texts), "***"))
        return {"flower": {"app": self.name, **configs}}

    @cached_property
    def code(self) -> bytes:
        """Its pyproject.toml and its Python files, joined. Raises UserError."""
        root = Path(self.folder)
        paths = map(self.component, ("serverapp", "clientapp"))
        packages = {root / re.split("[.:]", path)[0] for path in paths}
        packages.update(file.parent for file in root.glob("*/__init__.py"))
        files = [root / PROJECT, *root.glob("*.py")]
        files += [file for package in packages for file in package.rglob("*.py")]
        return b"\0".join(file.read_bytes() for file in sorted(files) if file.is_file())

    @property
    def digest(self) -> str:
        """A hash that changes with the folder, the configs and the code."""
        return hashlib.sha256(repr(self).encode() + self.code).hexdigest()


def config_of(pairs: Sequence[str]) -> Config:
    """Return the values of texts that `config_pairs` has made."""
    return tomllib.loads("\n".join(pairs))


def config_pairs(given: GivenConfig, option: str) -> tuple[str, ...]:
    """Return a config as texts KEY=VALUE. Raises UserError, which names the `option`."""
    values: dict[str, Any] = {}
    if isinstance(given, Mapping):
        try:
            check_depth(given)
        except ValueError as error:
            raise UserError(flag(option) + f": {error}", _FLAT) from None
        values = dotted(given)
    elif given is not None:
        for text in given if isinstance(given, list | tuple) else [given]:
            values |= _parsed(str(text), option)
    pairs = []
    for key, value in values.items():
        plain = os.fspath(value) if isinstance(value, os.PathLike) else value
        if getattr(plain, "shape", None) == ():  # a number of numpy, as from a grid of rates
            plain = plain.item()
        if not isinstance(plain, bool | int | float | str):
            raise UserError(
                flag(option) + f": {key} cannot be of type {type(plain).__name__}", _FLAT
            )
        pairs.append(tomli_w.dumps({key: plain}).strip().replace(" = ", "=", 1))
    return tuple(pairs)


def _parsed(text: str, option: str) -> dict[str, Any]:
    if text.endswith(".toml") and "=" not in text:
        return dotted(_table_in(user_path(text), "the config"))
    pairs = _PAIR.findall(text)
    bare = [value for _, value in pairs if not value.startswith(('"', "'"))]
    has_commas = any(value.endswith(",") or "=" in value.partition(",")[2] for value in bare)
    if has_commas or _PAIR.sub("", text).strip():
        raise UserError(
            flag(option) + f": cannot read {text!r}",
            "separate pairs by spaces, as in 'lr=0.1 name=\"a b\"', or name a TOML file",
        )
    values = {}
    for key, value in pairs:
        try:
            values[key.strip('"')] = parse_toml(f"value={value}")["value"]
        except tomllib.TOMLDecodeError:  # a text whose quotes the shell has taken
            values[key.strip('"')] = {"True": True, "False": False}.get(value, value.strip('"'))
        except ValueError as error:
            raise UserError(flag(option) + f": cannot read {key}: {error}", _FLAT) from None
    return values


def _table_in(file: Path, what: str) -> dict[str, Any]:
    try:
        return parse_toml(text_of(file, what))
    except ValueError as error:
        raise UserError(f"cannot read {file}: {error}", "it must be TOML") from None


def dotted(table: Mapping[Any, Any], *, deep: bool = True) -> dict[str, Any]:
    """Return the values of nested tables by keys such as model.layers. Unless `deep`, a table
    within an inner table stays one value."""
    flat: dict[str, Any] = {}
    for key, value in table.items():
        if isinstance(value, Mapping):
            members = dotted(value) if deep else value
            flat |= {f"{key}.{inner}": own for inner, own in members.items()}
        else:
            flat[str(key)] = value
    return flat
