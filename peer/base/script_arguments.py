"""Gives a user's script its command line, where its arguments are keys of a config."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NoReturn
from unittest.mock import patch

from peer.errors import UserError
from peer.wording import flag


@contextmanager
def command_line(program: str, options: Mapping[str, Any], taken: set[str]) -> Iterator[None]:
    """Let the script `program` have no arguments in a block, but for those `options` that a parser
    of argparse knows. Their keys are added to `taken`. A parser's error raises UserError."""
    parse = argparse.ArgumentParser.parse_known_args

    def parse_options(parser: Any, args: Any = None, namespace: Any = None) -> Any:
        if args is None:
            known = _known_to(parser, options)
            taken.update(known)
            args = [*sys.argv[1:], *(word for words in known.values() for word in words)]
        return parse(parser, args, namespace)

    def refuse(_: Any, message: str) -> NoReturn:
        raise UserError(
            f"{program} cannot read its arguments: {message}",
            "give its --KEY VALUE as " + flag("run_config", "KEY=VALUE") + ", or, if each device "
            "has its own, as " + flag("node_config", "KEY=VALUE"),
        )

    parser = patch.multiple(argparse.ArgumentParser, parse_known_args=parse_options, error=refuse)
    with patch.object(sys, "argv", [program]), parser:
        yield


def _known_to(parser: argparse.ArgumentParser, options: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the words of a command line for each of the options that a parser has."""
    known = {}
    for action in parser._actions:
        flags = {name.lstrip("-").replace("-", "_"): name for name in action.option_strings}
        for key, value in options.items():
            name = key.replace("-", "_")
            if name not in (flags or [action.dest]):
                continue
            if "{index}" in str(value):
                raise UserError(
                    f"the script reads {key} before a peer has its number",
                    "write that number in place of {index}",
                )
            if not flags:
                known[key] = [str(value)]
            elif action.nargs == 0:
                known[key] = [flags[name]] if value else []
            else:
                known[key] = [f"{flags[name]}={value}"]
    return known
