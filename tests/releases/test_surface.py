"""What the manual of the last release shows is still there, unless the changelog has a step."""

import re
from pathlib import Path
from pkgutil import resolve_name

import pytest

import panmesh
from tests.releases.surface import DOTTED, ROOT, surface

RECORDED = Path(__file__).with_name("surface.txt")
WITHDRAWN = ("--share-frozen", "PANMESH_SHARE_FROZEN", "share_frozen", "surroundings", "traces")
"""The names that are gone since that release."""


def required(facts):
    """Return the parameters without a default, by function."""
    split = (fact.split() for fact in facts if fact.startswith("requires "))
    return {name: set(parameters) for _, name, *parameters in split}


def broken(recorded, facts):
    """Return the recorded facts that no longer hold, and the parameters that are newly required."""
    gone = {fact for fact in recorded - facts if not fact.startswith("requires ")}
    now = required(facts)
    return gone | {
        f"{name} requires {parameter}"
        for name, before in required(recorded).items()
        for parameter in now.get(name, set()) - before
    }


@pytest.mark.quick
def test_names_signatures_flags_keys_and_variables_stay():
    recorded = set(RECORDED.read_text(encoding="utf-8").splitlines())
    kinds = {fact.split()[0] for fact in recorded}
    assert kinds >= {"name", "parameter", "flag", "key", "variable"}
    withdrawn = {fact for fact in recorded if {*re.findall(r"[\w-]+", fact)} & {*WITHDRAWN}}
    assert broken(recorded, surface()) == withdrawn


def test_the_changelog_has_a_step_for_each_withdrawn_name():
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    steps = changelog.partition("### What you must do")[2].partition("\n## ")[0]
    assert [name for name in WITHDRAWN if f"`{name}`" not in steps] == []


def test_panmesh_has_every_name_of_the_manual():
    for module, names in DOTTED.items():
        for name in names.split():
            assert name in panmesh.__all__
            assert getattr(panmesh, name) is resolve_name(f"{module}:{name}")


@pytest.mark.quick
def test_the_manual_and_the_examples_import_only_from_panmesh():
    """So the product's folders can move."""
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/**/*.py")]
    folders = "|".join(
        f"{package.parent.name}\\.{package.name}"
        for top in ("peer", "bootstrap", "simulations")
        for package in (ROOT / top).iterdir()
        if package.is_dir()
    )
    inner_name = re.compile(rf"from (?:peer|bootstrap|simulations)\b.* import|\b(?:{folders})\b")
    found = {file: inner_name.findall(file.read_text(encoding="utf-8")) for file in files}
    assert {file: names for file, names in found.items() if names} == {}


def test_the_comparison_finds_what_breaks_a_program():
    recorded = {"flag peer --state", "requires run plan"}
    assert broken(recorded, {"flag peer --state", "flag peer --new", "requires run"}) == set()
    assert broken(recorded, {"requires run plan n"}) == {"flag peer --state", "run requires n"}
