import pytest

from peer.joining import leaving
from peer.joining.agreement import protocol
from peer.network.swarm import rendezvous
from peer.runtime import changes


@pytest.fixture(autouse=True)
def _quick(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(protocol, "SETTLE", 0.1)
    monkeypatch.setattr(rendezvous, "QUICK", 0.1)
    monkeypatch.setattr(rendezvous, "STEADY", 0.2)
    monkeypatch.setattr(changes, "LOOK", 0.05)
    monkeypatch.setattr(leaving, "LOOK", 0.05)
