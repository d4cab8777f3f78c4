"""The main public names have examples in their docstrings, and every example of the product runs.

An example is a section `Example:` in doctest form. It imports what it uses, and runs in a working
directory of its own, which holds:

- `mine.csv`: a site's 200 rows, with the columns `id`, `age`, `temp` (numbers), `sex` (F or M) and
  the label `diagnosis` (healthy or ill);
- `state`: the state of a peer that has learned `diagnosis` from that table by the method `auto`;
- `new.csv`: five further rows with the same columns.

Show no score or prediction that another release of torch could change. `...` matches any output.
"""

from __future__ import annotations

import doctest
import inspect
import shutil
from importlib import import_module
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import panmesh
from peer.matching import registry
from peer.metrics.rows import METRICS

ROOT = Path(__file__).parents[2]
PARTS = """AlgorithmRound Attack BaseMatcher Choice Entry Evidence LearnedModel Manifest Matcher
    MatcherSettings PulledModels Round Scores StateError Stateful Tried View WeighingMatcher attack
    check_keys check_round collected_warnings draw most_similar"""
"""The public names that only serve the others, or a whole program of the manual."""


def examples() -> list[doctest.DocTest]:
    """Return every docstring of the product that has an example."""
    files = (
        file for top in ("peer", "bootstrap", "simulations") for file in ROOT.glob(f"{top}/**/*.py")
    )
    found = []
    for file in sorted(file for file in files if ">>> " in file.read_text(encoding="utf-8")):
        name = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found += doctest.DocTestFinder().find(import_module(name), globs={"__name__": "__main__"})
    return [test for test in found if test.examples]


def patients(rows: int, seed: int) -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    temp = rng.normal(37.5, 0.8, rows).round(1)
    return pd.DataFrame(
        {
            "id": np.arange(rows) + 1000 * seed,
            "age": rng.integers(20, 90, rows),
            "temp": temp,
            "sex": rng.choice(["F", "M"], rows),
            "diagnosis": np.where(temp + rng.normal(0, 0.3, rows) > 37.5, "ill", "healthy"),
        }
    )


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder, states = tmp_path_factory.mktemp("site"), tmp_path_factory.mktemp("states")
    patients(200, seed=1).to_csv(folder / "mine.csv", index=False)
    patients(5, seed=2).to_csv(folder / "new.csv", index=False)
    plan = panmesh.Plan(n=2, rounds=2, method="auto", data="own", table={"label": "diagnosis"})
    results = panmesh.run(plan, data=str(folder / "mine.csv"), state=states)
    shutil.copytree(results[0].state, folder / "state")
    return folder


@pytest.mark.parametrize("name", sorted({*panmesh.__all__} - {*PARTS.split()}))
def test_every_public_name_has_an_example(name: str) -> None:
    text = inspect.getdoc(getattr(panmesh, name)) or ""
    assert "\nExamples:\n" in text and doctest.DocTestParser().get_examples(text)


@pytest.mark.parametrize("example", examples(), ids=lambda example: example.name)
def test_the_example_runs(
    example: doctest.DocTest, site: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(shutil.copytree(site, tmp_path / "site"))
    said: list[str] = []
    runner = doctest.DocTestRunner(
        verbose=False, optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE
    )
    try:
        failed = runner.run(example, out=said.append).failed
    finally:
        for registered in (METRICS, registry._methods):
            for name in [key for key, own in registered.items() if own.__module__ == "__main__"]:
                del registered[name]
    assert not failed, "".join(said)
