"""With groups, too, every driver has the bits of the exact laboratory."""

import numpy as np
import pytest
from safetensors.numpy import load_file

from peer.base.sources import Sources
from peer.tables.common import common
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from tests.simulations.test_sums import sites, virtual
from tests.support.bootstrapped import federate
from tests.support.grouped import groups_in
from tests.support.simulator.light import lighten


def opposed(member, table):
    return table.assign(y=table.y * (-1) ** member)


@pytest.mark.ci("coordinator", "scenario")
@pytest.mark.parametrize(
    ("driver", "count", "keys"),
    [
        ("simulator", 12, {"share": "models"}),
        ("simulator", 12, {"share": "sums"}),
        ("simulator", 6, {"method": "fedavg"}),
        ("scenario", 6, {}),
        pytest.param(
            "sockets", 12, {"share": "sums"},
            marks=pytest.mark.real("real sockets and threads"),
        ),
    ],
    ids=["models", "sums", "coordinator", "scenario", "sockets"],
)  # fmt: skip
def test_two_groups_have_the_bits_of_the_laboratory(driver, count, keys, tmp_path, monkeypatch):
    fits, fitted = [], common._fitted

    def noted(*given, **options):
        fits.append(models := (yield from fitted(*given, **options)))
        return models

    lighten(monkeypatch)
    monkeypatch.setattr(common, "_fitted", noted)
    final = {"sums": True, "groups": True, "blend": True}
    plan, spec = sites(tmp_path, count, 150, opposed, final=final, adaptive=True, **keys)
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    expected = fits.pop()
    assert groups_in(expected) == [tuple(range(first, count, 2)) for first in (0, 1)]
    assert expected.of_groups.trees is not None

    if driver == "scenario":
        virtual(plan, spec, tmp_path / "virtual")
        folders = [tmp_path / "virtual"] * count
    else:
        data = str(tmp_path / "{}.csv")
        folders = [own.state for own in federate(plan, tmp_path, data, real=driver == "sockets")]
        assert len(fits) == count
    assert {models.digest for models in fits} == {expected.digest}
    for member, folder in enumerate(folders):
        name = f"models/peer-{member:03}.safetensors"
        exported = load_file(folder / name)
        assert any("group-trees/" in key for key in exported)
        np.testing.assert_equal(exported, load_file(tmp_path / "laboratory" / name))
