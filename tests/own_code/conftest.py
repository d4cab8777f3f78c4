import pytest

from simulations.experiments.sites import workers


@pytest.fixture(autouse=True)
def in_this_process(monkeypatch):
    """These tests record what the user's code sees, which a worker would keep to itself."""
    monkeypatch.setattr(workers, "cores", lambda: 1)
