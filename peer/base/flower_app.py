"""A Flower app as its user names it: a folder or a script, a run config and a node config.

Nothing here imports Flower or runs the app's code; `peer.learning.flower` does.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import tomli_w

from peer.base.files.user_files import check_depth, parse_toml, text_of, user_path
from peer.base.flower_files import imported_files, joined, settings_files
from peer.base.flower_script import MAIN, NOWHERE, script_at, script_of, servers_in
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
        cls, flower: object, run_config: GivenConfig = None, node_config: GivenConfig = None
    ) -> FlowerApp | None:
        """Return the app that these options name, or None. Raises UserError for a wrong one.

        `flower` is a folder; or else an app, or what a `FlowerScript` stands for.
        """
        if flower is None:
            if run_config or node_config:
                given = flag("run_config") if run_config else flag("node_config")
                raise UserError(given + " is for a Flower app", "add " + flag("flower", "DIR"))
            return None
        return _app_of(flower).changed(
            run_config=config_pairs(run_config, "run_config"),
            node_config=config_pairs(node_config, "node_config"),
        )

    @cached_property
    def dry_runs(self) -> dict[Any, Any]:
        """What this command has learned by running the app, so that it need not do so again. A
        pickle leaves it behind."""
        return {}

    def changed(self, **fields: Any) -> Self:
        """Return the app with other values of some fields, and with the same `dry_runs`."""
        other = replace(self, **fields)
        vars(other)["dry_runs"] = self.dry_runs
        return other

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"dry_runs": {}}

    @property
    def name(self) -> str:
        """The name of its folder."""
        return Path(self.folder).name

    @property
    def path(self) -> str:
        """The text by which `of` finds it again."""
        return self.folder

    @property
    def is_importable(self) -> bool:
        """Whether another program finds it by its `path`."""
        return True

    @property
    def stored(self) -> FlowerApp:
        """The record for a file, of whose three fields `of` makes the app again."""
        return FlowerApp(self.path, self.run_config, self.node_config)

    @property
    def places(self) -> list[str]:
        """The folders in which its own modules are looked for."""
        return [self.folder]

    @property
    def flags(self) -> list[str]:
        """The flags that name this app to a peer."""
        run = [f"--run-config={pair}" for pair in self.run_config]
        node = [f"--node-config={pair}" for pair in self.node_config]
        return ["--flower", self.path, *run, *node]

    @cached_property
    def _project(self) -> dict[str, Any]:
        file = Path(self.folder, PROJECT)
        if not file.is_file():
            raise UserError(
                f"{self.folder} is no Flower app: there is no {PROJECT} in it",
                "give the folder that you would give to flwr run, a script as FILE.py, or its "
                "client as MODULE:NAME",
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
        return joined(self._code_files())

    def _code_files(self) -> list[Path]:
        root = Path(self.folder)
        paths = map(self.component, ("serverapp", "clientapp"))
        packages = {root / re.split("[.:]", path)[0] for path in paths}
        packages.update(file.parent for file in root.glob("*/__init__.py"))
        files = [root / PROJECT, *root.glob("*.py")]
        return files + [file for package in packages for file in package.rglob("*.py")]

    def check_record(self, *, configs_change: bool) -> str:
        """Return the plan's `app_server` after a simulation, in which the configs change from round
        to round or not. It is the same on every machine with this code and run config."""
        facts = configs_change, sorted(self.whole_run_config().items())
        lines = (repr(facts).encode() + self.code).splitlines()
        return hashlib.sha256(b"\n".join(lines)).hexdigest()[:32]

    @cached_property
    def digest(self) -> str:
        """A hash that changes with the folder, the configs, the code and its settings files."""
        text = repr(self).encode() + self.code
        code = self._code_files()
        places = {*map(Path, self.places), *(file.parent for file in code)}
        settings = settings_files(places, text.decode(errors="replace")).difference(code)
        return hashlib.sha256(text + joined(settings)).hexdigest()


@dataclass(frozen=True)
class FlowerScript(FlowerApp):
    """The client `attribute` of a `module`, which is looked for in `folder` first.

    Attributes:
        attribute: `MAIN` if the script is run, and gives its client to a call that starts Flower.
        held: the client itself, if a program has given it.
        held_servers: the ServerApps in the module that has that client.
        size: the number of clients that the script simulates, once an import has shown that.
    """

    module: str = ""
    attribute: str = MAIN
    held: Any = field(default=None, compare=False, repr=False)
    held_servers: tuple[Any, ...] = field(default=(), compare=False, repr=False)
    size: int | None = field(default=None, compare=False, repr=False)

    @property
    def name(self) -> str:
        """Its module and the client's name, as far as it has them."""
        if self.module == NOWHERE:
            return str(getattr(self.held, "__name__", type(self.held).__name__))
        if self.module == MAIN:
            return self.attribute
        return self.module if self.attribute == MAIN else f"{self.module}:{self.attribute}"

    @property
    def path(self) -> str:
        """FOLDER/MODULE:ATTRIBUTE, which names it from any working directory."""
        return str(Path(self.folder, f"{self.module}:{self.attribute}"))

    @property
    def is_importable(self) -> bool:
        """Whether another program finds it by its `path`."""
        return self.module not in (MAIN, NOWHERE)

    @property
    def flags(self) -> list[str]:
        """The flags that name this script to a peer. Raises UserError if nothing can name it."""
        if not self.is_importable:
            raise UserError(
                f"{self.name} is an object of this program, which no other process has",
                "put it into a file and name it: " + flag("flower", "MODULE:NAME"),
            )
        return super().flags

    @property
    def places(self) -> list[str]:
        """Also the script's own folder and the working directory, as Python would search them."""
        own = Path(self.folder, *self.module.split(".")).parent
        return [*dict.fromkeys((self.folder, str(own), str(Path.cwd())))]

    def component(self, name: str) -> str:  # noqa: ARG002 - one module has both
        """Return MODULE:ATTRIBUTE of the client."""
        return f"{self.module}:{self.attribute}"

    @property
    def supernodes(self) -> int | None:
        """The size of the script's simulation, if that is known."""
        return self.size

    def whole_run_config(self) -> Config:
        """Return `context.run_config`, which may have any keys."""
        return config_of(self.run_config)

    @cached_property
    def code(self) -> bytes:
        """Its Python files, joined. A notebook has none, so its variables tell what it uses."""
        code = joined(self._code_files())
        if self.is_importable:
            return code
        variables = vars(sys.modules[MAIN])
        kinds = (own if isinstance(own, type) else type(own) for own in variables.values())
        return code + " ".join([*variables, *(own.__module__ for own in kinds)]).encode()

    def _code_files(self) -> list[Path]:
        if not self.is_importable:
            program = getattr(sys.modules[MAIN], "__file__", None)
            return imported_files(Path(program), []) if program else []
        places = [*map(Path, self.places)]
        for root in (*places, *map(Path, sys.path)):
            stem = root.joinpath(*self.module.split("."))
            for file in (stem / "__init__.py", Path(f"{stem}.py")):
                if file.is_file():
                    return imported_files(file, places)
        return []


def _app_of(flower: object) -> FlowerApp:
    if isinstance(flower, FlowerApp):
        return flower
    if not isinstance(flower, str | os.PathLike):
        home = script_of(flower)
        return FlowerScript(**home._asdict(), held=flower, held_servers=servers_in(home.module))
    path = user_path(os.fspath(flower))
    if (script := script_at(path)) is not None:
        return FlowerScript(**script._asdict())
    path = path.resolve()
    return FlowerApp(str(path.parent if path.name == PROJECT else path))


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
