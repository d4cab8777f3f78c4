"""The page on scenarios names every table and event of a scenario, and its example is one."""

from __future__ import annotations

import re
from pathlib import Path
from typing import get_args

import pytest
from pydantic import BaseModel

from simulations.populations.attacks import Threat, attack_names
from simulations.scenarios.spec.churn import Churn
from simulations.scenarios.spec.devices import Centre, DeviceClass, Devices
from simulations.scenarios.spec.links import Between, Links
from simulations.scenarios.spec.scenario import TABLES, Scenario, load, shipped
from simulations.scenarios.spec.script import EVENTS
from simulations.scenarios.spec.topology import KINDS

DOCS = Path(__file__).parents[3] / "docs"
PAGE = (DOCS / "reference/experiments.md").read_text(encoding="utf-8")


def table(start: str, end: str) -> dict[str, set[str]]:
    """Return what the first column of the tables between two headings names, and the second."""
    part = PAGE[PAGE.index(start) : PAGE.index(end)]
    named = {}
    for line in part.splitlines():
        if line.startswith("| `"):
            _, first, second, *_ = line.split("|")
            for name in re.findall(r"`([a-z0-9_-]+)`", first):
                named[name] = set(re.findall(r"`([a-z0-9_-]+)`", second))
    return named


@pytest.mark.parametrize("name", TABLES)
def test_every_table(name: str) -> None:
    assert f"[{name}]" in PAGE


@pytest.mark.parametrize(
    "model", [Scenario, Links, Between, Devices, DeviceClass, Centre, Churn, *KINDS]
)
def test_the_reference_has_every_key(model: type[BaseModel]) -> None:
    page = (DOCS / "reference/scenario.md").read_text(encoding="utf-8")
    for name, field in model.model_fields.items():
        if name == "kind":
            assert re.search(f'[`"]{get_args(field.annotation)[0]}[`"]', page)
        else:
            assert re.search(rf"`\[*{name}\]*`", page)


def test_every_event() -> None:
    reference = (DOCS / "reference/scenario.md").read_text(encoding="utf-8")
    named = {}
    for entry in reference.split('\n- `do = "')[1:]:
        name, _, description = entry.partition('"')
        keys = " ".join(re.findall(r"^    - (.*?):", description, flags=re.M))
        named[name] = set(re.findall(r"`([a-z]+)`", keys))
        assert f"`{name}`" in PAGE.partition("### Events")[2].partition("\n#")[0]
    assert named == {
        event.model_fields["do"].annotation.__args__[0]: set(event.model_fields)  # type: ignore[union-attr]
        - {"do", "round", "second"}
        for event in EVENTS
    }


def test_every_attack_that_peers_can_make() -> None:
    sentence = PAGE.partition("A scenario's `attack` may be")[2].partition(".")[0]
    usable = {name for name in attack_names() if Threat(name).means.knows is None}
    assert set(re.findall(r"`([a-z-]+)`", sentence)) == usable


def test_the_example() -> None:
    scenario = load(DOCS.parent / "examples/experiments/network.toml")
    assert scenario.people.classes.count("phone") == 3
    assert len(scenario.script) == 2


def test_every_shipped_scenario() -> None:
    assert set(table("### The scenarios that come", "\n## Graphs")) == {
        own.name for own in shipped()
    }
