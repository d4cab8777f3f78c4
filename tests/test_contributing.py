"""CONTRIBUTING.md names files, definitions and layers that exist."""

import re
from configparser import ConfigParser
from pathlib import Path

ROOT = Path(__file__).parents[1]
TEXT = " ".join((ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8").split())


def test_every_path_exists():
    paths = re.findall(r"\b(?:peer|bootstrap|simulations|tests|docs)/[\w/.]*[\w/]", TEXT)
    assert len(paths) > 40
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_every_definition_is_in_its_file():
    places = re.findall(r"(?:`(\w+)` and )?`(\w+)` in `([\w/]+\.py)`", TEXT)
    assert len(places) > 25
    for *names, path in places:
        source = (ROOT / path).read_text(encoding="utf-8")
        for name in filter(None, names):
            assert re.search(rf"(def|class) {name}\b|^{name}[: ]", source, re.M), (name, path)


def test_the_diagram_has_every_layer_of_the_contracts():
    contracts = ConfigParser()
    contracts.read(ROOT / ".importlinter")
    diagram = set(re.findall(r"\w+", TEXT.partition("```text")[2].partition("```")[0]))
    layers = {word for own in contracts.values() for word in own.get("layers", "").split()}
    assert layers - diagram == {"|", "__main__", "compat"}
