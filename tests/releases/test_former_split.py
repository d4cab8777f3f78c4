"""What release 4d309dc began goes on with its training, test and validation rows."""

import shutil
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from panmesh import PeerSettings, Plan, held_out
from peer.base.sources import Sources
from peer.data.dataset.partition import deal
from peer.data.dataset.splits import Sides, hashes, shard_indices, split
from peer.learning.from_samples import card_of
from peer.migrate import splits
from peer.runtime.data.data_source import DataSource
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.state import SIDES, StateDirectory, stored_sides
from tests.releases.archives import unpack
from tests.support.kill_moments import distinct, left_by_kills

STATE = Path("interrupted/peer-0")


@pytest.fixture(autouse=True)
def _stores(tmp_path, monkeypatch):
    monkeypatch.chdir(unpack("4d309dc", tmp_path / "stores"))


def start(path=STATE, data="0.csv", *, is_later=False):
    """Read the data and store card and sides, as a device's start does. Return its samples."""
    plan, checkpoint = Plan.load(Path("auto.toml")), newest_checkpoint(path)
    checkpoint.has_plain_split &= not is_later  # that of the next round says nothing of it
    with StateDirectory(path) as state:
        source = DataSource(plan, PeerSettings(state=path, data=data), state)
        source.read(0, checkpoint)
        dataset, sides = source.take()
        state.keep_card(card_of(plan, dataset, Sources()))
        source.store_sides(sides)
    return deal(dataset, plan, 0, own=True)


def plain_labels():
    """Return the training and the test labels of the plain split, in the file's order."""
    y = np.unique(pd.read_csv("0.csv").state, return_inverse=True)[1]
    return [y[side] for side in split(y, 0 * y, 0.2, Plan.load(Path("auto.toml")).seed, "")]


def assert_has(data, sides, labels):
    assert all(map(np.array_equal, Sides(hashes(data.train_x), hashes(data.test_x)), sides))
    assert all(map(np.array_equal, (data.train_y, data.test_y), labels))
    assert data.train_unit is None  # so the same validation samples are drawn


@pytest.mark.parametrize("has_hashes", [True, False])
def test_a_state_keeps_its_rows_at_every_later_start_even_without_their_hashes(
    has_hashes, monkeypatch
):
    stored = stored_sides(STATE)
    assert splits.is_outdated(*stored)  # some rows have equal inputs
    if not has_hashes:
        (STATE / SIDES).unlink()
    assert_has(start(), stored, plain_labels())
    monkeypatch.delattr(splits, "held_out")  # it is drawn once
    assert_has(start(is_later=True), stored, plain_labels())
    assert len(held_out(STATE, "0.csv")[1]) == len(stored.test)


@pytest.mark.parametrize("is_upgraded", [True, False])
def test_known_rows_keep_their_sides_in_a_table_that_has_grown(is_upgraded):
    stored, table = stored_sides(STATE), pd.read_csv("0.csv")
    if is_upgraded:
        start()
    pd.concat([table, table[:30].assign(age=range(200, 230))]).to_csv("0.csv", index=False)
    for is_later in (is_upgraded, True):
        data = start(is_later=is_later)
        assert len(data.train_y) + len(data.test_y) == len(table) + 30
        for x, keys in zip((data.train_x, data.test_x), stored, strict=True):
            assert np.array_equal(hashes(x)[: len(keys)], keys)


def test_a_shard_keeps_its_rows():
    whole, (train_y, test_y) = stored_sides(STATE), plain_labels()
    (STATE / SIDES).unlink()
    own = shard_indices(len(train_y), (1, 3), Plan.load(Path("auto.toml")).seed, "")
    for is_later in (False, True):
        data = start(data="0.csv#shard=1/3", is_later=is_later)
        assert_has(data, (whole.train[own], whole.test), (train_y[own], test_y))


def test_a_kill_at_any_write_leaves_the_same_rows(tmp_path):
    stored, state = stored_sides(STATE), shutil.copytree(STATE, tmp_path / "state")
    moments = distinct(left_by_kills(lambda: start(state), state, tmp_path / "moments"))
    assert len(moments) > 2
    for moment in moments:
        assert_has(start(moment), stored, plain_labels())
