"""A site's rules stay with that site's model: they outlast a restart, and reach no other site."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd

from peer.data.loading.loading import read_data
from peer.plan import Plan
from peer.storage.start import Start
from tests.support.tables import card_of, clinic
from tests.support.trained import trained

PLAN = Plan(n=2, rounds=1, data="own", table={"label": "state"})


def test_a_restart_has_the_rules_and_a_new_federation_has_not(tmp_path: Path) -> None:
    clinic(0).to_csv(file := tmp_path / "own.csv", index=False)
    spec = f"{file}#rename=age:months&convert=months:12"
    first = read_data(spec, PLAN).dataset()
    again = read_data(str(file), PLAN, card=card_of(first)).dataset()
    np.testing.assert_array_equal(again.train_x, first.train_x)
    assert again.dialect == first.dialect
    trained(PLAN, spec)[0].export(export := tmp_path / "m.safetensors", "safetensors")
    assert b"months:12" in export.read_bytes()
    assert b"months:12" not in Start.of(export).content()


def test_each_site_of_one_file_keeps_its_own_rules(tmp_path: Path) -> None:
    pd.concat([clinic(0).assign(site="a"), clinic(1).assign(site="b")]).to_csv(tmp_path / "t.csv")
    plan = Plan(n=2, data="own", table={"label": "state"}, partition={"kind": "sites"})
    data = read_data(f"{tmp_path}/t.csv#group=site&convert=age:2@b", plan, dealt=True)
    assert [site.table.dialect.convert for site in data.sites] == [None, "age:2"]
