"""Which plans a device's floors accept, and what its doctor says before it joins."""

import math

import pytest

from panmesh import PeerSettings
from peer.cli.doctor import doctor
from peer.errors import StateError, UserError
from peer.runtime.owner.floors import FLOORS, Floors
from tests.support.summed import frame, summed_plan

SGD = {"final": {}, "privacy": {"noise": 1, "epsilon": 3}}


@pytest.mark.parametrize(
    ("floors", "keys", "refused"),
    [
        ({}, {}, ""),
        ({"share": "sums"}, {}, "sends this site's models"),
        ({"share": "sums"}, SGD, "sends this site's models"),
        ({"share": "sums"}, {"epsilon": 9}, ""),
        ({"epsilon": 4}, {"share": "sums"}, "adds no noise"),
        ({"epsilon": 4}, {"epsilon": 4}, ""),
        ({"epsilon": 4}, {"epsilon": 4.1}, "spends epsilon = 4.1"),
        ({"epsilon": 4}, {"epsilon": 1, "privacy": {"delta": 0.1}}, "delta = 0.1"),
        ({"epsilon": 4}, {"epsilon": 1, "privacy": {"repeatable": True}}, "from a seed"),
        ({"epsilon": 4}, SGD, ""),
        ({"epsilon": 2}, SGD, "spends epsilon = 3"),
        ({"epsilon": 4}, SGD | {"table": {"subject": "id"}}, "not one subject"),
    ],
)
def test_a_plan_that_asks_for_more_is_refused(floors, keys, refused):
    try:
        Floors(**floors).check(summed_plan(**keys))
        told = ""
    except UserError as error:
        told = error.message
    assert refused in told
    assert bool(refused) == bool(told)


def test_floors_stay_until_the_owner_gives_others(tmp_path):
    def start(**flags):
        Floors.of(PeerSettings(state=tmp_path, **flags)).keep(tmp_path)
        return str(Floors.stored(tmp_path))

    assert (start(), (tmp_path / FLOORS).exists()) == ("none", False)
    assert start(share="sums", epsilon=4) == start() == "only sums, epsilon 4 at most"
    assert start(share="models") == "epsilon 4 at most"
    assert start(epsilon=math.inf) == "none"
    (tmp_path / FLOORS).write_text("{}")
    with pytest.raises(StateError, match="damaged"):
        start()


@pytest.mark.parametrize("share", ["models", "sums"])
def test_the_doctor_lists_what_leaves_and_checks_the_floors(share, tmp_path, capsys):
    frame(0).to_csv(data := tmp_path / "site.csv", index=False)
    (plan := tmp_path / "plan.toml").write_text(summed_plan(share=share).to_toml())
    state = tmp_path / "state"
    is_well = doctor(PeerSettings(plan=plan, data=str(data), state=state, share="sums"))
    said = " ".join(capsys.readouterr().out.split())
    assert is_well == (share == "sums") == ("Its whole network" not in said)
    assert ("failed floors:" in said) == ("rounded mean and spread" in said) == (not is_well)
    assert "Only the sum of three or more sites can be read. To the other members." in said
    assert not state.exists()
