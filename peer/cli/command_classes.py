"""What our commands add to typer's: two levels of help, and options before a command's name."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Mapping
from typing import Any, ClassVar, get_args

import typer
from typer.core import TyperCommand, TyperGroup

from peer.cli.help.outline import Outline
from peer.cli.help.page import HELP_ALL, help_page
from peer.text.terminal import print


class _TwoHelps:
    outline: ClassVar[Outline] = Outline()
    other_meanings: ClassVar[Mapping[str, str]] = {}

    def get_help_option_names(self, ctx: Any) -> list[str]:
        return [*ctx.help_option_names, HELP_ALL]

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta[HELP_ALL] = HELP_ALL in args
        return super().parse_args(ctx, args)  # type: ignore[misc, no-any-return]

    def format_help(self, ctx: Any, formatter: Any) -> None:  # noqa: ARG002 - typer's
        outline = ctx.find_root().command.outline
        # Typer expects the help to be printed here: without arguments, it drops the formatter's.
        page = help_page(self, _words(ctx), outline, is_whole=ctx.meta.get(HELP_ALL, False))
        typer.echo(page)


class Group(_TwoHelps, TyperGroup):
    """A program, or a command that has commands."""


class Command(_TwoHelps, TyperCommand):
    """A command whose options may also stand before its name, if the program has them too."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # Flower needs a typer that is older than click 8.5, and these two lose an argument's help.
        annotations = inspect.signature(options["callback"]).parameters
        parameters: list[Any] = self.params
        for parameter in parameters:
            if parameter.param_type_name == "argument" and not parameter.help:
                for part in get_args(annotations[parameter.name].annotation):
                    parameter.help = getattr(part, "help", None)

    def invoke(self, ctx: Any) -> Any:
        """Run the command. An option after its name overrides the same one before it."""
        program = ctx.find_root()
        name = " ".join(_words(ctx)[1:])
        parameters: list[Any] = self.params
        for parameter in parameters:
            key = parameter.name
            is_option = parameter.param_type_name == "option"
            if not is_option or is_typed(ctx, key) or not is_typed(program, key):
                continue
            warning = program.command.other_meanings.get(f"{name} {parameter.opts[0]}")
            if warning is None:
                value = program.params[key]
                needs_list = parameter.multiple and not isinstance(value, list | tuple)
                ctx.params[key] = [value] if needs_list else value
            elif warning:
                print(f"warning: {warning}", file=sys.stderr)
        return super().invoke(ctx)


def is_typed(context: Any, name: str) -> bool:
    """Tell whether the named parameter stands in a context's own part of the command line."""
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def _words(context: Any) -> list[str]:
    """Return the names of the program and of the commands that lead to a context."""
    return [] if context is None else [*_words(context.parent), context.info_name]
