"""The documentation names every key there is, and none that there is not."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from pydantic import BaseModel

from peer.learning.datasets.registry import SOURCES
from peer.learning.datasets.spec import COMMON_OPTIONS
from peer.methods import METHODS, VARIANTS
from peer.plan import (
    CentralPlan,
    CflPlan,
    DefencePlan,
    MatchingPlan,
    NetworkPlan,
    PartitionPlan,
    Plan,
    PrivacyPlan,
    TrainingPlan,
)
from peer.runtime.settings import PeerSettings

ROOT = Path(__file__).parents[1]


def test_every_data_source_and_option_is_documented() -> None:
    text = (ROOT / "docs" / "data.md").read_text(encoding="utf-8")
    sources = set(re.findall(r"`([a-z0-9-]+)[:`\[]", text[: text.index("| option")]))
    assert sources >= set(SOURCES)
    table = text[text.index("| option") : text.index("take a spec apart")]
    options = set(
        re.findall(r"`([a-z_]+)`", " ".join(re.findall(r"^\|([^|]*)\|", table, flags=re.M)))
    )
    known = {option for source in SOURCES.values() for option in source.options}
    assert options == known | set(COMMON_OPTIONS)


def test_every_method_and_the_differences_of_every_variant_are_documented() -> None:
    text = (ROOT / "docs" / "plans.md").read_text(encoding="utf-8")
    methods, _, variants = text[text.index("### Methods") : text.index("## `[task]`")].partition(
        "### Variants"
    )
    first_cell = re.compile(r"^\| `([a-z-]+)`", flags=re.M)
    assert set(first_cell.findall(methods)) == set(METHODS)
    assert set(first_cell.findall(variants)) == VARIANTS


def test_the_methods_that_privacy_refuses_are_documented() -> None:
    text = (ROOT / "docs" / "plans.md").read_text(encoding="utf-8")
    part = text[text.index("Methods and defences that choose") : text.index("Models with Batch")]
    refused = {name for name, own in METHODS.items() if own.chooses_by_loss or own.proximal}
    assert set(re.findall(r"`([a-z-]+)`", part)) == refused


def documented(page: str, start: str, end: str) -> set[str]:
    """Return the keys in the first column of the tables between two headings of a page."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    part = text[text.index(start) :]
    if end:
        part = part[: part.index(end)]
    return set(re.findall(r"^\| `([a-z0-9_]+)`", part, flags=re.M))


@pytest.mark.parametrize(
    ("page", "start", "end", "model"),
    [
        ("plans.md", "## The federation", "### Methods", Plan),
        ("plans.md", "## `[matching]`", "## `[partition]`", MatchingPlan),
        ("plans.md", "## `[partition]`", "## `[central]`", PartitionPlan),
        ("plans.md", "## `[central]`", "## `[cfl]`", CentralPlan),
        ("plans.md", "## `[cfl]`", "## `[defence]`", CflPlan),
        ("plans.md", "## `[defence]`", "## `[privacy]`", DefencePlan),
        ("plans.md", "## `[privacy]`", "## `[training]`", PrivacyPlan),
        ("plans.md", "## `[training]`", "## `[network]`", TrainingPlan),
        ("plans.md", "## `[network]`", "", NetworkPlan),
        ("peers.md", "## Settings", "## ", PeerSettings),
    ],
)
def test_every_key_is_documented(page: str, start: str, end: str, model: type[BaseModel]) -> None:
    tables = {
        "matching", "partition", "central", "cfl", "defence", "privacy", "training", "network",
        "task", "table", "encoding",
    }  # fmt: skip
    if page == "peers.md":
        end = "## State"
    assert documented(page, start, end) == set(model.model_fields) - (
        tables if model is Plan else set()
    )
