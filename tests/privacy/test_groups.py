"""What leaves a device in a federation that really has groups."""

import numpy as np
import pytest

from peer.masking.requests import Meeting, in_one_place
from peer.network.security.identity import IdentityKey
from peer.tables.common import common
from peer.tables.common.groups import fit
from tests.privacy.devices import learned, sent_by
from tests.privacy.drawn import first_plan, patients
from tests.privacy.test_canaries import forbidden
from tests.privacy.test_rare import can_be_read, dealt, program_of, tables
from tests.support.grouped import GroupSums, groups_in
from tests.support.invited import federation
from tests.support.simulator.light import lighten
from tests.support.wiretap import WHO, Wiretap

pytestmark = pytest.mark.simulated
NAMES = "abcdef"
GROUPS = [(0, 1, 2), (3, 4, 5)]
KEYS = {"min_peers": 6, "final.sums": True, "final.groups": True}
OF_THE_FIT = {"grouping", "answer", "z", "groups", "error", "differing", "dropped"}
"""What all members know of a fit, and tell. Neither slopes nor a site's own place are among it."""


def opposed(table):
    return table.assign(diagnosis=np.where(table.diagnosis == "ill", "healthy", "ill"))


def start(made, names, **floors):
    """Start a device for each letter. Those from d on have the opposite labels."""
    for name in names:
        table = patients(ord(name), 240)
        (table if name < "d" else opposed(table)).to_csv(f"{name}.csv", index=False)
        WHO.set(name)
        made.peer(name, data=f"{name}.csv#omit=name", **floors)
    WHO.set(None)


@pytest.fixture
def fits(monkeypatch):
    """Return the first common models that each device fits, by its name."""
    found, fitted = {}, common._fitted

    def noted(rows, **options):
        models = yield from fitted(rows, **options)
        found.setdefault(NAMES[rows.sites[0].member], models)
        return models

    lighten(monkeypatch)
    monkeypatch.setattr(common, "_fitted", noted)
    return found


@pytest.mark.release
@pytest.mark.parametrize(
    ("level", "shrinks"),
    [
        (1, False),
        pytest.param(2, False, marks=pytest.mark.ci),
        pytest.param(2, True, marks=pytest.mark.ci),
    ],
)
async def test_no_forbidden_canary_leaves(level, shrinks, fits, tmp_path, monkeypatch):
    tap, sums = Wiretap(monkeypatch), GroupSums(monkeypatch)
    plan, floors = first_plan(level, **KEYS), {"share": "sums"} if level == 2 else {}
    deviation = fit.linear_deviation

    def stop_one(*given):
        if shrinks and "f" in made.stops:
            made.stops.pop("f").cancel()
        return deviation(*given)

    monkeypatch.setattr(fit, "linear_deviation", stop_one)
    async with federation(tmp_path, plan) as made:
        start(made, NAMES, **floors)
        await learned(made, NAMES[:5] if shrinks else NAMES)
    assert fits["a"].grouping.answer == ("dissolved" if shrinks else "groups")
    sent = sent_by(tap, NAMES)
    assert b"canary-ward" in sent  # so the tap would see others
    assert {own for own in forbidden([plan], floors) if own.encode() in sent} == set()
    assert sums.too_few == []
    if level == 2:
        assert set().union(*map(tap.unstated, NAMES)) <= OF_THE_FIT


@pytest.mark.release
@pytest.mark.parametrize(
    ("listed", "answer"), [("bc", "groups"), pytest.param("bde", "declined", marks=pytest.mark.ci)]
)
async def test_a_floor_declines_a_group_of_strangers(listed, answer, fits, tmp_path, monkeypatch):
    sums = GroupSums(monkeypatch)
    keys = {name: IdentityKey.generate() for name in NAMES}
    async with federation(tmp_path, first_plan(2, **KEYS)) as made:
        for name, key in keys.items():
            key.save(tmp_path / name / "identity.pem")
            floors = {"share": "sums", "members": [keys[own].peer for own in listed]}
            ticket = made.directory.invite(name, 60).text()
            start(made, name, bootstrap=[ticket], **(floors if name == "a" else {}))
        await learned(made, NAMES)
    assert {fits[name].grouping.answer for name in NAMES} == {answer}
    assert ({0, 1, 2} in sums.opened) == (answer == "groups")


@pytest.mark.parametrize("level", [1, 2])
def test_a_usual_category_that_marks_one_site_of_a_group_is_hidden_there(level, monkeypatch):
    lighten(monkeypatch)
    frames = [table if at < 3 else opposed(table) for at, table in enumerate(tables(6))]
    for table in frames[2:]:
        table.loc[:29, "ward"] = "burns"
    seen = []

    def noting(function):
        def noted(rows, *rest, **options):
            seen.append(rows.whole_x.reshape(6, 100, -1))
            return function(rows, *rest, **options)

        return noted

    for name in ("linear_deviation", "GroupGrower"):
        monkeypatch.setattr(fit, name, noting(getattr(fit, name)))
    sites = dealt(frames, level)[1]
    assert groups_in(in_one_place(program_of(sites, grouped=Meeting()))) == GROUPS
    assert can_be_read(np.stack([site.x for site in sites[:3]]), 2, slice(30))
    assert len(seen) >= 3
    for x in seen:
        assert not can_be_read(x[:3], 2, slice(30))
        assert can_be_read(x[3:], slice(3), slice(30))
