"""An open fleet outlives the schedules of its owners' steps, and ruins no model."""

import pytest

from peer.base.condition import Cause
from peer.metrics.verdict import KEPT_MODEL, STEP_FAILS
from peer.storage.checkpoint import usable_checkpoint
from tests.support.simulator import own_steps
from tests.support.simulator.own_steps import ROUNDS
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import member_status, peer_status
from tests.support.simulator.world import World

PACE = 2
UNSEEN = own_steps.loader("unseen", 900, 900)
MEASURES = {"evaluate": own_steps.evaluate, "guess": None}


def fleet(folder, **keys):
    return World(folder, model="custom", keys={"rounds": ROUNDS, "pace": PACE, **keys})


def start(world, name, step, evaluate):
    device = world.invite(name)
    train, validation, test = own_steps.loaders(name)
    code = {"model": step} if step is own_steps.cycling else {"train": step}
    device.settings |= {"model": own_steps.network, "evaluate": evaluate} | code
    device.settings["data"] = (train, validation, test) if evaluate else (train, test)
    device.start()
    return device


def accuracy_in_use(device):
    model = device.load_model()
    if device.settings["evaluate"]:
        return float(own_steps.hits(model.network(), UNSEEN).mean())
    x, y = UNSEEN.dataset.tensors
    return float((model.scores(x.numpy()).argmax(1) == y.numpy()).mean())


async def reach(world, devices, t):
    await world.until(lambda: all(device.round >= t for device in devices), 2000)


async def restart(device):
    await device.kill()
    device.start()


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("measure", MEASURES)
@pytest.mark.parametrize("schedule", ["falling", "one_cycle", "table", "rising_again", "cycling"])
@simulated
async def test_a_schedule_ends_no_device_and_ruins_no_model(tmp_path, schedule, measure):
    code = getattr(own_steps, schedule), MEASURES[measure]
    async with fleet(tmp_path, renew=29) as world:
        devices = [start(world, name, *code) for name in "ab"]
        best = {}
        for t in range(ROUNDS, 301, 29):
            await reach(world, devices, t)
            for device in devices:
                accuracy = accuracy_in_use(device)
                assert accuracy > max(0.85, best.get(device, 0) - 0.04), f"{device} in round {t}"
                best[device] = max(accuracy, best.get(device, 0))
            if t == 68:
                await restart(devices[0])
            if t == 184:
                devices.append(start(world, "late", *code))
        said = await world.status()
        assert said.code == 0, said.text
        has_ended = schedule in ("one_cycle", "table", "cycling")
        assert len(said.peers_with(Cause.STEP_FAILS)) == 3 * has_ended
        assert all((STEP_FAILS in device.verdict.warnings) == has_ended for device in devices)
        assert len(devices[1].logged("nothing is trained here")) == has_ended
        # A fallback on the model alone must not hide a federated network that has faded.
        await reach(world, devices, 301)
        assert devices[1].row.accuracy > 0.8


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "fedavg"])
@pytest.mark.parametrize("measure", MEASURES)
@simulated
async def test_a_ruined_renewal_is_not_taken_and_all_views_say_so(tmp_path, measure, method):
    """Without a blend, no model alone can stand in for the ruined network."""
    async with fleet(tmp_path, method=method, final={"blend": False}) as world:
        a, _ = devices = [start(world, n, own_steps.ruining, MEASURES[measure]) for n in "ab"]
        await reach(world, devices, ROUNDS)
        first = usable_checkpoint(a.state).exported
        await reach(world, devices, 2 * ROUNDS + 3)
        await restart(a)
        await reach(world, devices, 3 * ROUNDS + 5)
        assert a.row.accuracy < 0.3
        assert (usable_checkpoint(a.state).exported == first).all()
        assert accuracy_in_use(a) > 0.85
        assert f"round {ROUNDS}," in a.verdict.warnings[KEPT_MODEL]
        assert len(devices[1].logged("stays in use, since its renewal")) == 1
        for said in await world.status(), await a.run(member_status(a.state)), peer_status(a.state):
            assert a.row.index in said.peers_with(Cause.KEPT_MODEL), said.text
            assert "clearly worse" in said.text


@pytest.mark.release
@pytest.mark.parametrize("measure", MEASURES)
@simulated
async def test_finite_rounds_that_are_raised_keep_their_model(tmp_path, measure):
    keys = {"until": None, "pace": 0, "final": {"blend": False}}
    async with fleet(tmp_path, **keys) as world:
        devices = [start(world, name, own_steps.ruining, MEASURES[measure]) for name in "ab"]
        for until in 2 * ROUNDS + 4, 4 * ROUNDS:
            await world.until(lambda: not any(device.is_running for device in devices))
            await world.node.stop()
            world.edit_plan(until=until)
            world.node.start()
            for device in devices:
                device.start()
            await reach(world, devices, until)
            assert all(accuracy_in_use(device) > 0.85 for device in devices)
            assert KEPT_MODEL in devices[0].verdict.warnings


@pytest.mark.ci("guess")
@pytest.mark.parametrize("measure", MEASURES)
@simulated
async def test_a_passing_fault_is_told_once_and_is_over_when_it_has_passed(tmp_path, measure):
    faults = []

    def step(module, batches, t):
        if faults and t > ROUNDS:
            raise OSError(f"recording {t} cannot be read")
        own_steps.rising_again(module, batches, t)

    async with fleet(tmp_path, final={"verdict": False}) as world:
        devices = [start(world, name, step, MEASURES[measure]) for name in "ab"]
        await reach(world, devices, ROUNDS + 2)
        faults.append(True)
        devices.append(late := start(world, "late", step, MEASURES[measure]))
        await world.until(lambda: late.round > ROUNDS)
        await reach(world, devices, late.round + 4)
        assert len((await world.status()).peers_with(Cause.STEP_FAILS)) == 3
        assert "cannot be read" in peer_status(late.state).text
        faults.clear()
        await reach(world, devices, late.round + 6)
        assert not (await world.status()).peers_with(Cause.STEP_FAILS)
        for device in devices:
            assert len(device.logged("cannot be read")) == len(device.logged("works again")) == 1
            assert not device.logged("schedule")
