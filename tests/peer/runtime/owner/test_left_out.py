"""What a site says of the classes and columns that its federation lacks, and that it lacks."""

from pathlib import Path

import numpy as np
import pytest

from panmesh import PeerSettings
from peer.base.condition import Cause
from peer.base.sources import Sources
from peer.data.encoding.summary import merge
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.learning.from_samples import card_of
from peer.plan.tables.data import ColumnEncoding
from peer.runtime.data.data_source import DataSource
from peer.runtime.owner.floors import Floors
from peer.storage.state import StateDirectory
from peer.tables.checks.units import unit_notes
from tests.support.invited import table_plan, write_site
from tests.support.tables import clinic

AGREED = ["age", "ward", "smoker", "blood pressure", "state"]
SUMS = {"share": "sums", "method": "auto"}


@pytest.fixture
def encoding(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    summary = read_data(write_site(Path("first.csv"), 0), table_plan()).summary()
    return merge({0: summary}, table_plan())


def names_told(plan, encoding, **floors):
    """Return the names of a running site's notices, after its table has got more of everything."""
    table = clinic(1).assign(diet=["fish", "meat"] * 40, blank="")
    table[[*AGREED, "seen"]].to_csv("late.csv", index=False)
    settings = PeerSettings(state=Path("state"), data="late.csv#omit=seen", **floors)
    with StateDirectory(settings.state) as state:
        Floors.of(settings).keep(state.path)
        source = DataSource(plan, settings, state)
        if source.read(0, None) is not None:
            source.encode(encoding)
        card = card_of(plan, source.take()[0], Sources())
        assert not state.condition.notices
        table.loc[:3, "state"] = ["cured", "cured", "cured", "unique"]
        table.to_csv("late.csv", index=False)
        source.read_by(0, card)
        return {cause: own.names for cause, own in state.condition.notices.items() if own.names}


@pytest.mark.parametrize(("keys", "columns"), [({}, ("floor", "cost", "diet")), (SUMS, ("cost",))])
def test_only_what_a_change_would_bring_in_is_named(encoding, keys, columns):
    assert names_told(table_plan(**keys), encoding) == {
        Cause.CLASSES_LEFT_OUT: ("cured",),
        Cause.COLUMNS_LEFT_OUT: columns,
    }


def test_a_floor_keeps_the_heading_of_a_new_column(encoding):
    told = names_told(table_plan(**SUMS), encoding, share="sums")
    assert told == {Cause.CLASSES_LEFT_OUT: ("cured",)}


def test_no_name_leaves_under_epsilon(encoding):
    plan = table_plan(**SUMS, epsilon=4, encoding=encoding)
    assert names_told(plan, encoding) == {}


@pytest.mark.parametrize("column", AGREED[:-1])
def test_an_absent_column_is_an_empty_one_unless_it_seems_renamed(encoding, column):
    def read(table):
        table.to_csv("late.csv", index=False)
        return read_data("late.csv", table_plan()).dataset(encoding)

    table = clinic(1)[[*AGREED, "cost"]]
    absent = read(table.drop(columns=column))
    empty = read(table.assign(**{column: ""}))
    assert (absent.schema, absent.lacking) == (empty.schema, (column,))
    inputs = [sorted(data.train_x.tolist() + data.test_x.tolist()) for data in (absent, empty)]
    assert inputs[0] == inputs[1]
    with pytest.raises(UserError, match="no column") as refusal:
        read(table.rename(columns={column: "other"}))
    assert "#rename=other:" in refusal.value.hint
    with pytest.raises(UserError, match="no column"):
        read(table[[column, "state"]])


def test_no_unit_is_guessed_from_a_mean_of_zero():
    counts = np.random.default_rng(0).lognormal(3, 2, 224).round()
    zeros = ColumnEncoding(name="pending")
    (note,) = unit_notes("H", "", "pending", counts, zeros, model="the model")
    assert "are far from the scale" in note.text
    assert "convert" not in note.text
