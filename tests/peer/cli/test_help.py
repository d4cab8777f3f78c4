"""The short help begins with what most people need, and the long one has every word."""

from __future__ import annotations

import inspect
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from importlib.metadata import version
from typing import Annotated, Any

import pytest
import typer
from typer.testing import CliRunner

from peer.cli.parsing import Commands
from simulations.cli.programs import PROGRAMS


def shown(app: typer.Typer, *words: str, flag: str = "--help") -> str:
    done = CliRunner().invoke(app, [*words, flag], env={"COLUMNS": "80"}, catch_exceptions=False)
    assert done.exit_code == 0
    return done.stdout


def app_of(program: str) -> typer.Typer:
    return import_module(f"{PROGRAMS[program].package}.main").app


def commands(command: Any, *words: str) -> Iterator[tuple[tuple[str, ...], Any]]:
    yield words, command
    for word, below in getattr(command, "commands", {}).items():
        yield from commands(below, *words, word)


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


@pytest.mark.quick
@pytest.mark.parametrize("program", PROGRAMS)
def test_every_command_is_in_one_group_before_the_options(program: str) -> None:
    root = typer.main.get_command(app_of(program))
    listed = [entry for group in root.outline.groups.values() for entry in group.items()]
    assert sorted(name for name, _ in listed) == sorted(root.commands)
    beginning = shown(app_of(program)).partition("\n  --")[0]
    for name, summary in listed:
        assert re.search(rf"^  {name} +{re.escape(summary)}$", beginning, flags=re.M)
    known = {" ".join(words) for words, _ in commands(root)}
    assert {*root.outline.everyday, *root.outline.examples} <= known


@pytest.mark.quick
@pytest.mark.parametrize("program", PROGRAMS)
def test_the_short_help_is_short_and_leads_to_every_flag(program: str) -> None:
    app = app_of(program)
    for words, command in commands(typer.main.get_command(app)):
        short = shown(app, *words)
        whole = shown(app, *words, flag="--help-all")
        assert max(map(len, (short + whole).splitlines())) <= 80, words
        assert short.count("\n") <= 50 and short.count("\n  --") <= 12, words
        for option in command.params:
            if option.param_type_name == "option" and not option.hidden:
                assert {*option.opts, *option.secondary_opts} <= set(re.findall(r"-[\w-]+", whole))
                is_shown = f"\n  {option.opts[0]}" in short
                assert is_shown or ("--help-all" in short and not option.required), words


@pytest.mark.quick
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_help_begins_with_a_module_and_goes_on_to_apps_and_tables(program: str) -> None:
    """That is the README's order."""
    page = shown(app_of(program))
    purpose = " ".join(page.split("\n\n")[1].split())
    assert re.search("PyTorch module.*Flower app.*table", purpose)
    examples = page.partition("\nExamples:")[2].partition("\n\n")[0]
    assert re.search(r"--model .*flower.*(\.csv|--label)", examples, flags=re.S)


@pytest.mark.parametrize("program", PROGRAMS)
def test_every_example_calls_its_command(program: str) -> None:
    root = typer.main.get_command(app_of(program))
    calls = []
    for words, command in commands(root):
        command.callback = lambda words=words, **_: calls.append(" ".join(words))
    for name, lines in root.outline.examples.items():
        for line in lines:
            calls.clear()
            first, *arguments = shlex.split(line, comments=True)
            root.main(arguments, standalone_mode=False)
            assert first == program and name in calls


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        ("", 0, "  bootstrap  Found"),
        ("--version", 0, f"panmesh {version('panmesh')}"),
        ("simulate sites --help", 0, "Usage: simulate sites"),
        ("peer health", 1, "no peer has run"),
        ("status", 2, "hint: write panmesh bootstrap status or panmesh peer status"),
    ],
)
def test_panmesh_leads_to_the_programs(arguments, code, said, tmp_path) -> None:
    script = "from simulations.cli.programs import main; main()"
    command = [sys.executable, "-c", script, *arguments.split()]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == code
    assert said in done.stdout + done.stderr


@pytest.mark.quick
@pytest.mark.parametrize("program", PROGRAMS)
def test_no_word_of_a_help_is_lost(program: str) -> None:
    app = app_of(program)
    for words, texts in written(app):
        page = shown(app, *words, flag="--help-all")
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


@pytest.mark.quick
@pytest.mark.parametrize("package", ["peer", "bootstrap", "simulations"])
def test_a_command_starts_without_the_heavy_libraries(package):
    heavy = {"cryptography", "matplotlib", "numpy", "pyarrow", "scipy", "sklearn", "torch"}
    code = f"import sys, {package}.cli.main; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert heavy & set(done.stdout.split()) == set()
