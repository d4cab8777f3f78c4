"""What release 4d309dc began goes on with its training, test and validation rows."""

from pathlib import Path

import numpy as np
import pytest

from panmesh import PeerSettings, Plan
from peer.base.sources import Sources
from peer.learning.from_samples import card_of
from peer.runtime.data.data_source import DataSource
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.state import SIDES, StateDirectory
from tests.releases.archives import unpack


@pytest.fixture(autouse=True)
def _stores(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("4d309dc", tmp_path / "stores"))


def test_a_state_keeps_its_rows_at_every_later_start_even_without_their_hashes():
    plan, path = Plan.load(Path("auto.toml")), Path("interrupted/peer-0")
    with StateDirectory(path) as state:
        stored, checkpoint = state.sides(), newest_checkpoint(path)
        (path / SIDES).unlink()
        for _ in range(2):
            source = DataSource(plan, PeerSettings(state=path, data="0.csv"), state)
            source.read(0, checkpoint)
            dataset, sides = source.take()
            assert all(map(np.array_equal, stored, sides))
            state.keep_card(card_of(plan, dataset, Sources()))
            checkpoint.has_plain_split = False  # as the next round's is
