"""The hint that installs an extra."""

from __future__ import annotations

import re
import shlex
import sys
import tomllib
from pathlib import Path

import pytest

from peer import errors

ROOT = Path(__file__).parents[2]
PIP = [sys.executable, "-m", "pip", "install"]


def test_a_checkout_is_named_with_its_constraints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root = tmp_path / "my checkout"
    root.mkdir()
    for name in ("constraints.txt", "pyproject.toml"):
        (root / name).touch()
    monkeypatch.setattr(errors, "_ROOT", root)
    words = [*PIP, "-c", f"{root}/constraints.txt", "-e", f"{root}[dp]"]
    assert shlex.split(errors.install("dp")) == words


def test_after_a_wheel_the_extras_own_packages_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(errors, "_ROOT", tmp_path)
    (tmp_path / "panmesh-1.dist-info").mkdir()
    (tmp_path / "panmesh-1.dist-info" / "METADATA").write_text(
        "Name: panmesh\nVersion: 1\nRequires-Dist: torch\n"
        'Requires-Dist: onnx>=1.16; extra == "onnx"\nRequires-Dist: onnxscript; extra == "onnx"\n'
        'Requires-Dist: ray[client]>=2.9; extra == "ray"\n'
    )
    assert shlex.split(errors.install("onnx")) == [*PIP, "onnx>=1.16", "onnxscript"]
    assert shlex.split(errors.install("ray")) == [*PIP, "ray[client]>=2.9"]
    assert shlex.split(errors.install("web")) == [*PIP, "PATH-OF-THE-CHECKOUT[web]"]


@pytest.mark.quick
def test_nothing_asks_an_index_for_panmesh() -> None:
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("docs/*.ipynb")]
    files += [f for top in ("peer", "bootstrap", "simulations") for f in (ROOT / top).rglob("*.py")]
    assert [f for f in files if re.search(r"pip install ['\"]?panmesh", f.read_text())] == []


def test_every_extra_for_users_is_documented() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    page = (ROOT / "docs/reference/running.md").read_text(encoding="utf-8")
    section = page.partition("\n## Extras\n")[2].partition("\n## ")[0]
    assert [name for name in extras["optional-dependencies"] if f"`{name}`" not in section] == []
