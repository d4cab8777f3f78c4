import pytest

from peer.base.logs import warn_once
from tests.flower.apps import APIS, write_app


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()


@pytest.fixture(params=APIS)
def app(request, tmp_path):
    """The same app in each of Flower's two APIs."""
    return write_app(tmp_path, request.param)


@pytest.fixture
def all_calls(tmp_path_factory, monkeypatch):
    """The file in which an app notes its dry calls, too. A dry run may write to a cache."""
    cache = tmp_path_factory.mktemp("cache")
    monkeypatch.setenv("XDG_CACHE_HOME", str(cache))
    monkeypatch.setenv("CALLS_OF_ALL_PROCESSES", str(cache / "calls.jsonl"))
    return cache / "calls.jsonl"
