"""A model stores its site's rules, and reads new rows by them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard, card_fields, card_text, read_card
from peer.data.dataset.dialect import Dialect
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.export.inputs.table_tools import Given
from peer.plan import Plan
from peer.tables.export.reading import read_cells
from tests.support.tables import card_of, clinic

RULES = "rename=Alter:age|Kosten:cost&recode=ward:1:east&convert=age:1/12|cost:0.01&missing=-9"
AGREED = clinic(0)[["age", "ward", "blood pressure", "cost"]]
OWN = pd.DataFrame(
    {
        "Alter": AGREED["age"] * 12,
        "ward": AGREED["ward"].replace("east", "1"),
        "blood pressure": AGREED["blood pressure"].fillna(-9),
        "Kosten": AGREED["cost"] * 100,
    }
)


@pytest.fixture(autouse=True)
def _files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    warn_once.cache_clear()
    AGREED.to_csv("north.csv", index=False)
    OWN.to_csv("west.csv", index=False)


def data_of(spec: str, card: ModelCard | None = None, **keys: Any) -> Any:
    plan = Plan(n=2, data="own", table={"label": "cost"}, task={"kind": "regression"}, **keys)
    return read_data(spec, plan, "number", card=card, dealt=bool(keys))


def stored(spec: str) -> ModelCard:
    return read_card(card_text(card_of(data_of(spec).dataset())), Path("model.json"))


def test_a_mended_file_gives_the_data_of_a_sound_one() -> None:
    mended, sound = data_of(f"west.csv#{RULES}").dataset(), data_of("north.csv").dataset()
    assert mended.encoding == sound.encoding
    np.testing.assert_allclose(mended.train_x, sound.train_x, atol=1e-6)
    np.testing.assert_allclose(mended.train_y, sound.train_y, atol=1e-6)
    assert len(card_fields(card_of(sound))["dialect"]) == 6


def test_predictions_apply_the_stored_rules(caplog: pytest.LogCaptureFixture) -> None:
    card, expected = stored(f"west.csv#{RULES}"), read_cells(AGREED, stored("north.csv"))
    for rows in (Path("west.csv"), OWN, OWN.drop(columns="Kosten")):
        np.testing.assert_allclose(read_cells(rows, card), expected)
    assert "predictions are in the federation's unit" in caplog.text
    assert "has no column" not in caplog.text
    in_years = OWN.assign(Alter=AGREED["age"])
    for rule in ("no", "age:1", "Alter:1"):
        given = Given(dialect=Dialect(convert=rule))
        np.testing.assert_allclose(read_cells(in_years, card, given), expected)
    np.testing.assert_allclose(read_cells(Path("north.csv"), card), expected)
    assert "north.csv has the federation's names" in caplog.text
    np.testing.assert_allclose(read_cells(OWN.rename(columns={"Kosten": "cost"}), card), expected)
    label_only = stored("west.csv#rename=Kosten:cost&convert=Alter:1/12")
    found = (read_cells(own, label_only) for own in (OWN, OWN.rename(columns={"Kosten": "cost"})))
    np.testing.assert_array_equal(*found)


def test_rules_follow_the_columns_of_a_file_without_a_header() -> None:
    OWN.iloc[:, ::-1].to_csv("bare.csv", index=False, header=False)
    OWN.iloc[:, -2::-1].to_csv("new.csv", index=False, header=False)
    card = stored("bare.csv#rename=1:cost|4:age&convert=age:1/12&missing=2:-9")
    for file in ("bare.csv", "new.csv"):
        found = dict(zip(card.schema.features, read_cells(Path(file), card).T, strict=True))
        np.testing.assert_allclose(found["age"], AGREED["age"], rtol=1e-6)
        np.testing.assert_array_equal(found["2"], AGREED["blood pressure"])


def test_a_rule_may_hold_for_one_site() -> None:
    rules = RULES.replace("|", "@west|").replace("&", "@west&") + "@west"
    north, west = data_of(f"north.csv|west.csv#{rules}", partition={"kind": "sites"}).sites
    assert west.table.dialect == stored(f"west.csv#{RULES}").dialect
    assert north.table.dialect == stored(f"north.csv#{rules}").dialect
    assert north.table.dialect == stored("north.csv").dialect
    with pytest.raises(UserError, match="'wset', which is no site"):
        data_of("north.csv|west.csv#missing=-9@wset", partition={"kind": "sites"})


def test_a_rule_may_hold_for_the_rows_of_one_site() -> None:
    own = OWN.set_axis(AGREED.columns, axis=1)
    pd.concat([AGREED.assign(site="a"), own.assign(site="b")]).to_csv("all.csv", index=False)
    rules = "recode=ward:1:east@b&convert=age:1/12@b|cost:0.01@b&missing=-9@b"
    data = data_of(f"all.csv#group=site&{rules}", partition={"kind": "sites"})
    for column in data.sites[0].table.columns[:4]:
        np.testing.assert_allclose(*np.split(column.values, 2))
