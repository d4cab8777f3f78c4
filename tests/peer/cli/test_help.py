"""Every help text is shown as it is written."""

from __future__ import annotations

import inspect
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from typing import Annotated, Any

import pytest
import typer
from rich.text import Text
from typer.testing import CliRunner

from peer.cli.parsing import Commands


def shown(app: typer.Typer, *words: str) -> str:
    return Text.from_ansi(CliRunner().invoke(app, [*words, "--help"]).output).plain


def written(app: typer.Typer, *words: str) -> Iterator[tuple[tuple[str, ...], list[str]]]:
    """Yield each command's words, and the help texts in its source."""
    for info in filter(None, (app.registered_callback, *app.registered_commands)):
        function: Any = info.callback
        hints = inspect.get_annotations(function, eval_str=True).values()
        options = [option for hint in hints for option in getattr(hint, "__metadata__", ())]
        texts = [option.help for option in options if option.help and not option.hidden]
        if info is app.registered_callback:
            yield words, texts
        else:
            name = info.name or function.__name__.replace("_", "-")
            yield (*words, name), [*texts, function.__doc__]
    for group in app.registered_groups:
        yield from written(group.typer_instance, *words, group.name)


@pytest.mark.parametrize("module", ["peer.cli.main", "bootstrap.cli.main", "simulations.cli.main"])
def test_no_word_of_a_help_is_lost(module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("typer.rich_utils.MAX_WIDTH", 400)
    app = import_module(module).app
    for words, texts in written(app):
        page = shown(app, *words)
        assert set(" ".join(texts).split()) - set(page.split()) == set(), words
        assert re.findall(r"<[a-z][^>]*>|docs/|\b(?:told|bags?|NAEM|NSMC|w_0)\b", page) == [], words


def test_brackets_stay_in_groups_commands_and_options() -> None:
    app, inner = Commands(), Commands(help="Of [group].")
    app.add_typer(inner, name="inner")

    @inner.command()
    def one(x: Annotated[int, typer.Option(help="Of [option].")] = 0) -> None:
        """Of [command]."""

    assert "Of [group]." in shown(app)
    assert "Of [command]." in shown(app, "inner")
    assert "Of [option]." in shown(app, "inner", "one")


@pytest.mark.parametrize("package", ["peer", "bootstrap", "simulations"])
def test_a_command_starts_without_the_heavy_libraries(package):
    heavy = {"cryptography", "matplotlib", "numpy", "pyarrow", "scipy", "sklearn", "torch"}
    code = f"import sys, {package}.cli.main; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert heavy & set(done.stdout.split()) == set()
