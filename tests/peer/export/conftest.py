"""Models of every kind, each trained once for all tests of this folder."""

from functools import cache

import pytest

from tests.peer.export.kinds import learn


@pytest.fixture(scope="session")
def source(tmp_path_factory):
    """Returns the state directory, or the export, of a kind of model."""

    @cache
    def of(kind):
        folder = tmp_path_factory.mktemp(kind)
        return learn(kind, folder, of)

    return of
