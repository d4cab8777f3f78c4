"""How functions become commands: expanded paths, and groups of flags."""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Annotated, Any, get_args, get_type_hints

import typer

from peer.base.files.user_files import user_path
from peer.cli.command_classes import Command, Group
from peer.cli.entry_points import STOPPED
from peer.cli.help.outline import Outline
from peer.text.terminal import print

WEB_TOKEN_HELP = "File with the password that the page asks of other machines."  # noqa: S105
WebToken = Annotated[Path | None, typer.Option("--web-token-file", help=WEB_TOKEN_HELP)]
AsJson = Annotated[bool, typer.Option("--json", help="Print JSON for programs.")]

Flags = dict[str, Any]
"""The values of a group of flags by name; None for a flag that is not given."""


class FlagGroup(dict[str, Any]):
    """Optional flags that several commands share: the annotation of each, by its name.

    A command's keyword parameter of the type `Annotated[Flags, group]` stands for all of them.
    """

    def collected(self, **flags: Any) -> Flags:
        """Return the value of that parameter."""
        return flags


def flag(kind: Any, text: str, *spellings: str, **options: Any) -> Any:
    """Return the annotation of a flag in a group; `options` are those of `typer.Option`."""
    return Annotated[kind | None, typer.Option(*spellings, help=text, **options)]


def name_of(spelling: str) -> str:
    """Return the name of a flag's setting: relay_limit for --relay-limit."""
    return "imports" if spelling == "--import" else spelling[2:].replace("-", "_")


class Commands(typer.Typer):
    """Commands that may take groups of flags, and in whose paths ~ is expanded."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"cls": Group, **options})
        self._built: Any = None

    def build(self) -> Any:
        """Return the program as it is now, and keep it: later calls need not build it again."""
        self._built = typer.main.get_command(self)
        return self._built

    def __call__(self, *arguments: Any, **options: Any) -> Any:
        """Run the command line."""
        return (self._built or super().__call__)(*arguments, **options)

    def arrange(self, outline: Outline, other_meanings: Mapping[str, str] | None = None) -> None:
        """Give a program the outline of its help.

        `other_meanings` names the options, as "serve --listen", that a command must not take from
        before its name. Each has the warning to print then, or "" for none.
        """
        tables = {"outline": outline, "other_meanings": other_meanings or {}}
        # Typer builds the program anew for each call, and takes nothing of ours but its class.
        self.info.cls = type("Program", (Group,), tables)

    def command(self, *arguments: Any, **options: Any) -> Callable[[Any], Any]:
        """Register a function as `typer.Typer.command` does."""
        register = super().command(*arguments, cls=Command, **options)
        return lambda function: register(_for_typer(function))

    def callback(self, *arguments: Any, **options: Any) -> Callable[[Any], Any]:
        """Register a function as `typer.Typer.callback` does."""
        register = super().callback(*arguments, **options)
        return lambda function: register(_for_typer(function))


def _for_typer(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a wrapper of a command that has a parameter for each flag, and expands paths.

    A keyword parameter whose type is a dataclass stands for a group of flags with defaults.
    """
    hints, signature = get_type_hints(function, include_extras=True), inspect.signature(function)
    parameters = []
    groups: dict[str, tuple[Callable[..., Any], dict[str, Any]]] = {}
    for name, parameter in signature.parameters.items():
        match get_args(hints[name]):
            case (_, FlagGroup() as group):
                groups[name] = group.collected, group
                parameters += [
                    parameter.replace(name=key, annotation=annotation, default=None)
                    for key, annotation in group.items()
                ]
            case _ if is_dataclass(hints[name]):
                flags = get_type_hints(hints[name], include_extras=True)
                groups[name] = hints[name], flags
                parameters += [
                    parameter.replace(
                        name=own.name, annotation=flags[own.name], default=own.default
                    )
                    for own in fields(hints[name])
                ]
            case _:
                parameters.append(parameter.replace(annotation=hints[name]))

    @functools.wraps(function)
    def wrapper(**given: Any) -> Any:
        values = {k: user_path(v) if isinstance(v, Path) else v for k, v in given.items()}
        grouped = {
            name: make(**{key: values.pop(key) for key in keys})
            for name, (make, keys) in groups.items()
        }
        try:
            return function(**values, **grouped)
        except KeyboardInterrupt as stop:
            if not stop.__suppress_context__:  # else a handler has said what is kept
                print(STOPPED, file=sys.stderr)
            raise

    # Typer reads the flags from these two.
    wrapper.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return wrapper
