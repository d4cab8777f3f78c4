"""`panmesh.run` takes the objects that `simulate_sites` takes."""

import asyncio

import numpy as np
import pytest

from bootstrap.in_process import coordinating
from panmesh import PanmeshWarning, Plan, UserError, load_model, run, simulate_sites
from peer.observing.directories import Directories
from peer.runtime.python.hosted import hosted_for
from simulations.reports.groups import bag_groups_of
from simulations.reports.report import locate
from tests.simulations.python.samples import NAMES, Net, arrays, houses, loaders, sites

pytestmark = pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
PRICES = {"data": "own", "rounds": 1, "task": {"kind": "regression"}, "matching": {"k": 1}}


@pytest.mark.parametrize(
    "method", ["fedavg", "cfl", pytest.param("panm-grad", marks=pytest.mark.quick)]
)
def test_real_peers_learn_what_the_simulation_has(method):
    simulated = simulate_sites(sites(), model=Net, methods=method, rounds=2)
    results = run(simulated.plan, data=dict(reversed(sites().items())), model=Net)
    assert [result.site for result in results] == NAMES
    x = arrays(0)[2]
    for result in results:
        expected = simulated.models[result.site].scores(x)
        assert np.array_equal(load_model(result.state).scores(x), expected)


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "panm-grad"])
def test_real_peers_name_the_groups_of_the_simulation(tmp_path, method):
    simulated = simulate_sites(
        sites(), model=Net, methods=method, rounds=12, plan={"training.lr": 0.02}
    )
    assert simulated.groups == [NAMES[::2], NAMES[1::2]]
    results = run(simulated.plan, data=sites(), model=Net, state=tmp_path / "states")
    states = [result.state for result in results]
    observer = Directories(states)
    observer.look()
    assert observer.log.summary()["learn_together"]["groups"] == [[0, 2], [1, 3]]
    locate(states, tmp_path / "run")
    assert bag_groups_of(tmp_path / "run") == observer.log.bag_groups()


async def test_each_device_brings_its_own_loaders(tmp_path, caplog):
    caplog.set_level("INFO", "peer")
    plan = Plan(n=2, rounds=3, method="fedavg", model="custom", data="own")

    def device(address, index):
        state = tmp_path / str(index)
        return run(bootstrap=address, data=loaders(2 * index), model=lambda: Net(4), state=state)

    async with coordinating(plan, tmp_path / "node") as address:
        (first,), (second,) = await asyncio.gather(
            *(asyncio.to_thread(device, address, index) for index in range(2))
        )
    assert "round 1: accuracy" in caplog.text
    assert "with the federation" in caplog.text
    assert np.array_equal(first.model, second.model)
    *_, x, y = arrays(0)
    hits = load_model(tmp_path / "0", model=Net).predict(x) == y.numpy()
    assert hits.mean() == pytest.approx(first.score)


def test_a_column_of_sites_gives_each_peer_its_site(tmp_path):
    frame = houses()
    frame.loc[frame.city == "west", "price"] += 1000
    frame.to_csv(tmp_path / "all.csv", index=False)
    plan = Plan(
        n=3, method="local", table={"label": "price", "group": "city"}, **PRICES | {"rounds": 8}
    )
    of_file = run(plan, data=str(tmp_path / "all.csv"))
    of_frame = run(plan, data=frame)
    assert [result.site for result in of_file] == ["north", "south", "west"]
    assert [result.predict(frame).mean() > 700 for result in of_file] == [False, False, True]
    assert [result.score for result in of_frame] == [result.score for result in of_file]


@pytest.mark.parametrize("data", [loaders, [loaders(index) for index in range(4)]])
def test_sites_may_come_by_index_and_a_k_that_chooses_nobody_warns(data):
    with (
        pytest.warns(PanmeshWarning, match="chooses none"),
        hosted_for({"n": 4, "method": "panm-grad"}, {"data": data, "model": Net}) as hosted,
    ):
        assert hosted.plan.partition.names == ("0", "1", "2", "3")
        assert hosted.plan.model == "custom"


def test_a_state_that_has_mixed_its_sites_goes_on_with_a_warning(tmp_path):
    plan = Plan(n=2, method="local", table={"label": "price", "group": "city"}, **PRICES)
    before = run(plan, data=houses(), state=tmp_path, index=0, replicas=2)
    with pytest.warns(PanmeshWarning, match="with a new state"):
        after = run(plan, data=houses(), state=tmp_path)
    assert np.array_equal(before[1].model, after[1].model)


def test_peers_with_the_same_rows_are_warned_of():
    with (
        pytest.warns(PanmeshWarning, match="every peer trains on all rows"),
        hosted_for(Plan(n=3, **PRICES), {"data": houses(), "label": "price"}) as hosted,
    ):
        assert hosted.site_of(0) is None


@pytest.mark.parametrize(
    ("plan", "arguments", "told"),
    [
        (houses(), {}, "plan must be a Plan"),
        pytest.param(
            {"n": 2, "final.blend": True}, {}, "blend within the table final", id="dotted"
        ),
        (Plan(n=2), {"data": sites()}, "data has 4 sites.*n=4"),
        (Plan(n=2), {"data": houses(), "label": "price", "site": "city"}, "data has 3 sites"),
        (Plan(n=4), {"data": sites(), "index": 0}, "a device is one"),
        (Plan(n=2), {"data": houses()}, "label='COLUMN'"),
        (Plan(n=4, method="fedavg"), {"data": sites(), "model": lambda: 3}, "model factory"),
    ],
)
def test_a_wrong_argument_is_named(plan, arguments, told):
    with pytest.raises(UserError, match=told) as caught:
        run(plan, **arguments)
    assert not isinstance(caught.value.__context__, BaseExceptionGroup)
