from functools import cache

import pytest

from tests.support.bases import make_base


@pytest.fixture(scope="session")
def base(tmp_path_factory):
    """Returns what --model says for a kind of tiny model."""
    return cache(lambda kind, seed=0: make_base(kind, tmp_path_factory.mktemp(kind), seed))


@pytest.fixture(autouse=True)
def _own_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
