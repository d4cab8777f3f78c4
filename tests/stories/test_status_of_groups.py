"""The groups of a live federation reach the node, the members, and both reports."""

import pytest

from peer.export import load_model
from peer.export.handing_on import common_model
from peer.metrics.group_text import ANSWERS, LIKE_NOBODY
from peer.storage.run_directory import HEALTH
from peer.views.report.page import site_report
from simulations.reports.groups import groups_among
from simulations.reports.report import locate
from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status, member_status, peer_status
from tests.support.simulator.world import World

OPPOSITE = {"ill": "well", "well": "ill"}


def rows_of(name):
    """Return the rows of a site. Those from d on have the opposite labels."""
    rows = tables.rows_of(name, 150)
    if name < "d":
        return rows
    return [row | {tables.LABEL: OPPOSITE[row[tables.LABEL]]} for row in rows]


@pytest.mark.ci
@simulated
async def test_under_sums_only_the_odd_site_hears_that_it_is_like_nobody(tmp_path):
    async with World(tmp_path, share="sums", min_peers=4) as world:
        sites = [world.join(name, rows=rows_of(name))[0] for name in "abcd"]
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(20)
        told = [site.name for site in sites if LIKE_NOBODY in peer_status(site.state).text]
        assert told == ["d"]
        assert sum(LIKE_NOBODY in line for _, line in world.log) == 1
        at_node = await world.node.run(bootstrap_status(world.node.state))
        assert ANSWERS["few-sites"] in at_node.text
        assert at_node.summary["grouping"]["like_nobody"] == []


@pytest.mark.release
@pytest.mark.parametrize("share", ["models", "sums"])
@simulated
async def test_everybody_sees_the_groups(tmp_path, share):
    async with World(tmp_path, share=share, min_peers=6) as world:
        sites = [world.join(name, rows=rows_of(name))[0] for name in "abcdef"]
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(20)
        first = sites[0]
        at_node = await world.node.run(bootstrap_status(world.node.state))
        at_member = await first.run(member_status(first.state))
        for said in (at_node, at_member, peer_status(first.state)):
            found = said.summary["grouping"]
            assert found["groups"] == [[0, 1, 2], [3, 4, 5]]
            assert {"age", "pulse"} <= {*found["columns"]}
            assert "than the common models): d, e, f." in said.text
            may_know = share == "models" or said is not at_node
            assert bool(found["effects"]) == may_know
            assert ("place" in said.summary["peers"][0]["fit"]) == may_know
        assert any("most like b, c." in line for _, line in world.log)
        await first.stop()
        (first.state / HEALTH).unlink()  # the model in use knows its groups by itself
        page = site_report(first.state)
        assert "the sites form groups" in common_model(load_model(first.state), first.state)[1]
    assert "most like b, c." in page
    assert "for the class well" in page
    merged = locate([site.state for site in sites], tmp_path / "merged")
    assert groups_among([merged]).sites_of(1) == [3, 4, 5]


@pytest.mark.ci
@simulated
async def test_a_device_that_stops_within_a_renewal_makes_no_groups(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 10, "renew": 2}) as world:
        a, b, c = world.join("a", "b", "c", has_signals=True)
        await world.until(lambda: a.has_model and b.has_model and c.has_model)
        a.slow_down(3)
        await world.until(lambda: b.round == 6 or (a.round == 5 and a.process.blocked_since))
        await b.stop()
        await world.until(lambda: a.round == 6)
        await world.wait(10)
        said = await world.status()
        assert "it pays to form" not in said.text
        assert said.summary["learn_together"]["groups"] == [[0, 1, 2]]
