"""CONTRIBUTING.md and the folders' docstrings name files, definitions and layers that exist."""

import ast
import re
from configparser import ConfigParser
from pathlib import Path

ROOT = Path(__file__).parents[1]
TEXT = " ".join((ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8").split())
PACKAGES = ("peer", "bootstrap", "simulations", "tests")


def maps():
    """Yield each text that leads through the code, with the folder in which it stands."""
    yield TEXT, ROOT
    for package in PACKAGES:
        for file in (ROOT / package).rglob("__init__.py"):
            docstring = ast.get_docstring(ast.parse(file.read_text(encoding="utf-8")))
            yield " ".join((docstring or "").split()), file.parent


def test_every_path_exists():
    pattern = r"(?<![\w/])(?:peer|bootstrap|simulations|tests|docs)/[\w/.-]*[\w/]"
    paths = [path for text, _ in maps() for path in re.findall(pattern, text)]
    assert len(paths) > 40
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_every_definition_is_in_its_file():
    pattern = r"(?:`(\w+)` and )?`(\w+)` in `([\w/]+\.py)`"
    places = [(place, folder) for text, folder in maps() for place in re.findall(pattern, text)]
    assert len(places) > 25
    for (*names, path), folder in places:
        file = ROOT / path if path.startswith(PACKAGES) else folder / path
        source = file.read_text(encoding="utf-8")
        for name in filter(None, names):
            assert re.search(rf"(def|class) {name}\b|^{name}[: ]", source, re.M), (name, path)


def test_the_diagram_has_every_layer_of_the_contracts():
    contracts = ConfigParser()
    contracts.read(ROOT / ".importlinter")
    diagram = set(re.findall(r"\w+", TEXT.partition("```text")[2].partition("```")[0]))
    layers = {word for own in contracts.values() for word in own.get("layers", "").split()}
    assert layers - diagram == {"|", "__main__"}
