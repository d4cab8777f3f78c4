"""No source file writes CSV, a figure, HTML or a terminal's text past the guard in peer/text."""

import ast
import re
from fnmatch import translate
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
GUARD = ("peer/text/", "peer/base/files/spreadsheet.py")

UNGUARDED = (
    *("builtins.print", "pprint.p*", "traceback.print_*", "sys.*std*.write*", "sys.*std*.buffer*"),
    *("sys.std*.fileno", "typer.*echo*", "click.*echo*", "logging.Formatter"),
    *("rich.print*", "rich.get_console", "rich.console.Console", "rich.logging.*", "rich.markup.*"),
    *("rich.progress.track", "*.from_markup", "*.from_ansi"),
    *("csv.writer", "csv.DictWriter", "*.to_csv", "pyarrow.csv.write_csv", "numpy.savetxt"),
    *("matplotlib.figure.Figure", "matplotlib.pyplot.*"),
    *("jinja2.Environment", "jinja2.Template", "markupsafe.*", "html.escape", "*.to_html"),
    *("nicegui.ui.html", "nicegui.ui.markdown"),
)
"""What must not be called, passed on or inherited from. Annotations may name it."""
NEEDS = {
    "rich.live.Live": "console=",
    "rich.progress.Progress": "console=",
    "rich.progress.TextColumn": "markup=False",
    "warnings.warn": "PanmeshWarning",
    "warnings.warn_explicit": "PanmeshWarning",
}
"""What the arguments of a call must hold."""
HANDLERS = ("logging.StreamHandler", "logging.FileHandler", "logging.basicConfig")
FORBIDDEN = re.compile("|".join(map(translate, ("print", *UNGUARDED, *HANDLERS))))
TAG = re.compile(r"</[a-z]+>|<[a-z]+ [a-z-]+=")

EXCEPTIONS = {
    "peer/cli/command_classes.py": {"typer.echo"},  # our own help, with bold headings
    "simulations/cli/programs.py": {"typer.echo"},  # the same
    "peer/views/web/status.py": {"nicegui.ui.html"},  # drawings whose files use the guard
    "simulations/experiments/bench/table_speed.py": {"numpy.savetxt"},  # random numbers
    # JSON for its parent, and all else into its log
    "simulations/scenarios/real/peer_process.py": {
        "sys.stdin.fileno",
        "sys.stdout.fileno",
        "sys.stderr.fileno",
    },
    "peer/export/learned.py": {"__repr__"},  # `described` shows each name by `printable`
    "peer/tables/export/columns.py": {"warnings.warn"},  # so does this warning
    "peer/base/logs.py": {"logging.Formatter"},  # JSON in ASCII
    "peer/cli/process.py": {"sys.stdout.fileno"},  # to discard the output
    "peer/views/web/parts.py": {"markup"},  # Vue's templates, which get names as values
    "peer/matching/indices.py": {"__repr__"},  # numbers
    "peer/network/security/identity.py": {"__repr__"},  # ids
}
UNESCAPED = {"gain.style", "gain.own", "groups", "verdicts.drawing", "by_size", "curves"}
"""The values of templates that are markup, from files that use the guard."""


def imported(nodes):
    """Return the full name of each name that a file imports."""
    names = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            names |= {own.asname: own.name for own in node.names if own.asname}
        elif isinstance(node, ast.ImportFrom):
            names |= {own.asname or own.name: f"{node.module}.{own.name}" for own in node.names}
    return names


def running(tree):
    """Return all nodes but those of annotations."""
    nodes = [tree]
    for node in nodes:
        notes = getattr(node, "annotation", None) or getattr(node, "returns", None)
        nodes.extend(child for child in ast.iter_child_nodes(node) if child is not notes)
    return nodes


def fixed_text(node):
    return "".join(part.value for part in node.values if isinstance(part, ast.Constant))


def full_name(node, names):
    if isinstance(node, ast.Attribute):
        return f"{full_name(node.value, names)}.{node.attr}"
    return names.get(node.id, node.id) if isinstance(node, ast.Name) else "?"


def bypasses(source):
    """Return the ways in which a source writes past the guard."""
    nodes = running(ast.parse(source))
    names = imported(nodes)
    found = {fault for node in nodes for fault in faults(node, names)}
    if "peer.text.terminal.LogFormatter" in names.values():
        found -= set(HANDLERS)
    if "peer.text.markup.escape" in names.values():
        found -= {"markup"}
    return found


def faults(node, names):
    if isinstance(node, ast.Name | ast.Attribute):
        name = full_name(node, names)
        if FORBIDDEN.match(name):
            yield name
    elif isinstance(node, ast.Call):
        name = full_name(node.func, names)
        if name in NEEDS and NEEDS[name] not in ast.unparse(node):
            yield name
        is_direct = name.endswith(("write_text", "write_atomically", "write_output"))
        if is_direct and re.search(r"\.csv'", text := ast.unparse(node)) and "csv_text" not in text:
            yield "csv"
    elif isinstance(node, ast.JoinedStr) and TAG.search(fixed_text(node)):
        yield "markup"
    elif isinstance(node, ast.FunctionDef) and node.name == "__repr__":
        is_constant = isinstance(getattr(node.body[-1], "value", None), ast.Constant)
        if not is_constant and "harmless" not in ast.unparse(node):
            yield node.name


def sources(suffix):
    for package in ("peer", "bootstrap", "simulations"):
        for file in (ROOT / package).rglob(f"*{suffix}"):
            yield file.relative_to(ROOT).as_posix(), file.read_text("utf-8")


@pytest.mark.quick
def test_no_writer_goes_past_the_guard():
    """To mend a failure, import the same name from peer.text. No exception is left unused."""
    found = {
        name: bypasses(source) for name, source in sources(".py") if not name.startswith(GUARD)
    }
    assert {name: ways for name, ways in found.items() if ways} == EXCEPTIONS


def test_templates_escape_all_but_the_known_drawings():
    text = "".join(source for _, source in sources(".jinja"))
    assert set(re.findall(r"(\S+?)\s*\|\s*safe", text)) == UNESCAPED
    assert "autoescape" not in text


@pytest.mark.parametrize(
    "source",
    [
        "print(name)",
        "show(on_row=print)",
        "import sys; sys.stderr.write(name)",
        "from sys import stdout as out; out.write(name)",
        "import typer; typer.secho(name)",
        "from rich import print; print(name)",
        "from rich.console import Console as Screen; Screen().print(name)",
        "from rich.live import Live; Live(table)",
        "from rich import progress; progress.TextColumn('{task.description}')",
        "import logging; logging.StreamHandler()",
        "import warnings; warnings.warn(name)",
        "import csv as c; c.writer(file)",
        "frame().to_csv(path)",
        "(out / 'rows.csv').write_text(','.join(names))",
        "import matplotlib.pyplot as plt; plt.subplots()",
        "from matplotlib.figure import Figure\nclass Mine(Figure): ...",
        "import jinja2; jinja2.Environment()",
        "page = f'<td>{name}</td>'",
        "class Result:\n  def __repr__(self): return self.name",
    ],
)
def test_such_a_writer_is_found(source):
    assert bypasses(source)


def test_guarded_writers_and_annotations_pass():
    source = (
        "from rich.console import Console\nfrom peer.text.terminal import print\n"
        "def show(console: Console) -> Console: print(name); console.print(name)"
    )
    assert not bypasses(source)
