"""The documentation names every key there is, and none that there is not."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path
from typing import get_args

import pytest
from pydantic import BaseModel

from peer.data.sources.registry import SOURCES
from peer.data.sources.spec import COMMON_OPTIONS
from peer.plan import Plan
from peer.plan.methods import METHODS, VARIANTS
from peer.settings import PeerSettings

ROOT = Path(__file__).parents[1]

TABLES: dict[str, type[BaseModel]] = {
    name: kind
    for name, field in Plan.model_fields.items()
    for kind in (field.annotation, *get_args(field.annotation))
    if isinstance(kind, type) and issubclass(kind, BaseModel)
}
NO_KEYS = {"[choice]", "--members", "evaluate", "plan.toml", "simulate_sites", "train"}
NO_KEYS |= {"alike", "declined", "dissolved", "few-sites", "many-sites", "no-split"}
"""What methods.md sets as code beside keys, their values and methods."""


def section(text: str, heading: str) -> str:
    """Return a page's text from a heading to the next heading of the second level."""
    return text[text.index(f"\n{heading}\n") + 1 :].partition("\n## ")[0]


def first_column(text: str) -> set[str]:
    """Return the names that are set as code in the first column of the tables of a text."""
    cells = " ".join(re.findall(r"^\|([^|]*)\|", text, flags=re.M))
    return set(re.findall(r"`([a-z0-9_-]+)`", cells))


def test_every_data_source_and_option_is_documented() -> None:
    text = (ROOT / "docs" / "reference/data.md").read_text(encoding="utf-8")
    sources = set(re.findall(r"`([a-z0-9-]+)[:`\[]", text[: text.index("| option")]))
    assert sources >= set(SOURCES)
    table = text[text.index("| option") : text.index("take a spec apart")]
    options = set(
        re.findall(r"`([a-z_]+)`", " ".join(re.findall(r"^\|([^|]*)\|", table, flags=re.M)))
    )
    known = {option for source in SOURCES.values() for option in source.options}
    assert options == known | set(COMMON_OPTIONS)


def test_every_method_and_the_differences_of_every_variant_are_documented() -> None:
    text = (ROOT / "docs" / "reference/methods.md").read_text(encoding="utf-8")
    methods, _, variants = section(text, "## All methods").partition("### Variants")
    assert first_column(methods) == set(METHODS)
    assert first_column(variants) == VARIANTS


def test_the_methods_that_privacy_refuses_are_documented() -> None:
    text = (ROOT / "docs" / "reference/methods.md").read_text(encoding="utf-8")
    part = text[text.index("Methods and defences that choose") : text.index("Models with Batch")]
    refused = {name for name, own in METHODS.items() if own.chooses_by_loss or own.proximal}
    assert set(re.findall(r"`([a-z-]+)`", part)) == refused


def test_every_setting_is_documented() -> None:
    text = (ROOT / "docs" / "reference" / "peer.md").read_text(encoding="utf-8")
    assert first_column(section(text, "## Settings")) == set(PeerSettings.model_fields)


@pytest.mark.parametrize("table", ["", *TABLES])
def test_every_key_of_a_plan_is_in_the_reference(table: str) -> None:
    text = (ROOT / "docs" / "reference" / "plan.md").read_text(encoding="utf-8")
    part = section(text, f"## `[{table}]`" if table else "## The federation")
    keys = set(TABLES[table].model_fields) if table else set(Plan.model_fields) - set(TABLES)
    assert first_column(part.partition("\n### ")[0]) == keys


def test_every_key_that_the_page_of_methods_names_exists() -> None:
    text = (ROOT / "docs" / "reference/methods.md").read_text(encoding="utf-8")
    examples = re.compile(r"```toml\n(.*?)```", flags=re.S)
    for example in examples.findall(text):
        Plan.model_validate(tomllib.loads(example))
    known = {*Plan.model_fields, *METHODS, *NO_KEYS}
    for table, model in TABLES.items():
        known.add(f"[{table}]")
        for key, field in model.model_fields.items():
            # The annotation's text has the values of a choice in quotes.
            known |= {key, f"{table}.{key}", *re.findall(r"'([^']+)'", str(field.annotation))}
    spans = re.findall(r"`([^`]+)`", examples.sub("", text))
    named = {span.partition(" = ")[0] for span in spans}
    assert {name for name in named if re.fullmatch(r"[a-z0-9_.\[\]-]+", name)} - known == set()
