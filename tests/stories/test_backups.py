"""Old backups are restored: nobody is expelled without a revocation, and none is forgotten."""

import shutil

import pytest

from peer.observing.stored import member_list_in
from peer.plan import Plan
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status, member_status, peer_status
from tests.support.simulator.world import World

QUICK = {"method": "panm-loss", "pace": 30, "final": {"verdict": False}}


def members_at(machine):
    return sorted(member_list_in(machine.state).present().values())


async def learn_together(world, *sites, generation=1):
    """Wait until just these sites are members, know each other, and have had a further round."""

    def are_together():
        listed = world.node.directory.invitations.read().member_list()
        indices = {device.index for device in listed.devices if not device.revoked}
        return len(indices) == len(sites) and all(
            site.rounds
            and site.generation == generation
            and member_list_in(site.state) == listed
            and {site.rounds.index, *site.peer.health().known} == indices
            for site in sites
        )

    await world.until(are_together)
    rounds = {site: site.round for site in sites}
    await world.until(lambda: all(site.round > max(rounds[site], 4) for site in sites))


async def restart_from(world, backup):
    await world.node.restore(backup)
    world.node.start()
    await world.wait(1)


async def is_expelled(world, site):
    await world.until(lambda: not site.is_running)
    return "was revoked" in str(site.error)


@pytest.mark.parametrize("has_invitations", [True, False])
@simulated
async def test_a_node_from_before_the_joins_recovers_members_and_task(tmp_path, has_invitations):
    async with World(tmp_path, keys=QUICK, task=None) as world:
        founded = world.node.back_up()
        sites = [world.invite(name, is_hidden=True) for name in "abc"]
        invited = world.node.back_up()
        for site in sites:
            site.start()
        await learn_together(world, *sites)
        await restart_from(world, invited if has_invitations else founded)
        await learn_together(world, *sites)
        assert world.node.logged("recovered the membership of a, b")
        # Whoever calls first is refused, and brings the list by which the others get in.
        assert any(site.logged("does not know this device") for site in sites)
        assert (await world.node.run(bootstrap_status(world.node.state))).code == 0
        assert peer_status(sites[0].state).code == 0


@simulated
async def test_a_revoked_device_that_calls_first_is_expelled_again(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        a, b, c = world.join("a", "b", "c")
        await learn_together(world, a, b, c)
        backup = world.node.back_up()
        await c.stop()
        world.revoke(c)
        await learn_together(world, a, b)
        await a.stop()
        b.suspend()
        await restart_from(world, backup)
        c.start()
        (d,) = world.join("d")
        await world.until(lambda: d.round)
        await world.node.stop()
        a.start()
        b.resume()
        await world.wait(60)
        assert members_at(a) == members_at(b) == ["a", "b"]
        world.node.start()
        assert await is_expelled(world, c)
        await learn_together(world, a, b, d)


@simulated
async def test_a_device_that_was_off_is_expelled_though_its_place_is_anothers(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        backup = world.node.back_up()
        a, b, c = world.join("a", "b", "c")
        await learn_together(world, a, b, c)
        await c.stop()
        world.revoke(c)
        world.node.directory.invite("c", 600)
        await learn_together(world, a, b)
        await restart_from(world, backup)
        await learn_together(world, a, b)
        c.start()
        assert await is_expelled(world, c)
        c.settings["bootstrap"] = [world.node.directory.invite("c", 600).text()]
        c.start()
        await learn_together(world, a, b, c)


@pytest.mark.parametrize("is_unpacked_over", [False, True])
@simulated
async def test_the_node_recovers_a_later_generation(tmp_path, is_unpacked_over):
    async with World(tmp_path, keys=QUICK) as world:
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        file = world.node.state / "plan.toml"
        file.write_text(f"# agreed in May\n{file.read_text()}")
        backup = world.node.back_up()
        world.change(metric="auc")
        await learn_together(world, a, b, generation=2)
        changed = Plan.load(file)
        await b.stop()
        if is_unpacked_over:
            await world.node.stop()
            shutil.copytree(backup, world.node.state, dirs_exist_ok=True)
        else:
            await world.node.restore(backup)
        c = world.invite("c")
        for machine in (world.node, b, c):
            machine.start()
        await learn_together(world, a, b, c, generation=2)
        assert Plan.load(file) == changed
        assert "# agreed in May" in file.read_text()
        assert len(a.logged("plan has changed")) == 1


@simulated
async def test_a_change_after_the_restore_comes_after_the_lost_ones(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        backup = world.node.back_up()
        world.change()
        await learn_together(world, a, b, generation=2)
        await world.node.restore(backup)
        world.change(metric="auc")
        world.node.start()
        await learn_together(world, a, b, generation=3)
        assert a.rounds.plan.task.metric == "auc"


@simulated
async def test_a_newcomer_gives_a_forgotten_member_its_index_back(tmp_path):
    async with World(tmp_path, keys={"pace": 30}) as world:
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        backup = world.node.back_up()
        await a.stop()
        (c,) = world.join("c")
        await world.until(lambda: c.round)
        world.cut(b, c)
        await restart_from(world, backup)
        a.start()
        (d,) = world.join("d")
        await world.until(lambda: d.has_model)
        assert c.rounds.index == d.rounds.index == 2
        world.heal(b, c)
        await learn_together(world, a, b, c, d)
        assert (c.rounds.index, d.rounds.index) == (2, 3)
        assert (d.state / "earlier" / "0").is_dir()


@simulated
async def test_two_groups_that_never_met_learn_a_new_model_together(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        backup = world.node.back_up()
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        world.cut(a, b)
        await restart_from(world, backup)
        c, d = world.join("c", "d")
        await learn_together(world, c, d)
        world.heal(a, b)
        await learn_together(world, a, b, c, d, generation=2)


@simulated
async def test_a_device_waits_and_says_so_while_the_node_cannot_recover(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        backup = world.node.back_up()
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        world.patch.setattr("bootstrap.tickets.admissions.MAX_REMINDERS", 0)
        await restart_from(world, backup)
        await world.wait(120)
        assert "the same --state" in peer_status(a.state).text


@simulated
async def test_a_restored_site_catches_up_and_one_that_left_stays_out(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        founded = world.node.back_up()
        a, b, c = world.join("a", "b", "c")
        await learn_together(world, a, b, c)
        backups = {site: site.back_up() for site in (a, c)}
        assert await c.leave()
        world.change()
        await learn_together(world, a, b, generation=2)
        await b.stop()
        for site, backup in backups.items():
            await site.restore(backup)
        await restart_from(world, founded)
        a.start()
        c.start()
        await world.wait(30)
        b.start()
        assert await is_expelled(world, c)
        await learn_together(world, a, b, generation=2)
        assert world.node.directory.invitations.read().named("c").has_left


@pytest.mark.parametrize(("end", "state"), [("stop", "left"), ("kill", "dead")])
@simulated
async def test_a_restored_node_tells_a_stop_from_a_death(tmp_path, end, state):
    async with World(tmp_path, keys=QUICK) as world:
        a, b, c = world.join("a", "b", "c")
        await learn_together(world, a, b, c)
        backup = world.node.back_up()
        await world.wait(90)
        await getattr(c, end)()
        await restart_from(world, backup)
        await world.wait(120)
        said = await world.node.run(bootstrap_status(world.node.state))
        assert said.summary["states"][state] == 1
        assert said.code == (state == "dead")


@simulated
async def test_a_restored_node_dates_only_a_death_that_it_has_seen(tmp_path):
    async def status():
        await world.wait(120)
        return (await world.node.run(bootstrap_status(world.node.state))).text

    async with World(tmp_path, keys=QUICK) as world:
        a, b = world.join("a", "b")
        await learn_together(world, a, b)
        backup = world.node.back_up()
        await a.stop()
        await b.stop()
        await restart_from(world, backup)
        assert "a: dead, or stopped while" in await status()
        assert "(1 dead or stopped, 1 stopped)" in (await a.run(member_status(a.state))).text
        a.start()
        await world.wait(60)
        await a.kill()
        text = await status()
        assert "a: dead since" in text
        assert "(1 dead, 1 dead or stopped)" in text
        assert "b: dead, or stopped while" in text


@simulated
async def test_a_restored_node_names_a_member_that_came_and_went_since_the_backup(tmp_path):
    async with World(tmp_path, keys={"pace": 600}) as world:
        backup = world.node.back_up()
        sites = world.join("a", "b", "c")
        await world.until(lambda: all(site.has_model for site in sites))
        world.revoke(sites[2])
        assert await is_expelled(world, sites[2])
        await world.wait(60)
        await restart_from(world, backup)
        await world.wait(120)
        assert world.node.logged("the revocation of c")
        said = await world.node.run(bootstrap_status(world.node.state))
        assert "still hold what they learned from the past member c" in said.text
