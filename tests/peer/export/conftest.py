"""Models of every kind, each trained once for this folder and for the exports of tables."""

from functools import cache, partial

import pytest

from tests.peer.export.kinds import learn


@cache
def _learned(make_folder, kind):
    return learn(kind, make_folder(kind), partial(_learned, make_folder))


@pytest.fixture(scope="session")
def source(tmp_path_factory):
    """Returns the state directory, or the export, of a kind of model."""
    return partial(_learned, tmp_path_factory.mktemp)  # the factory itself has no hash
