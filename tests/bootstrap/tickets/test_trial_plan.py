"""`bootstrap init` gives a fleet the settings of a trial, by --method or by the trial's plan."""

import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

from bootstrap.cli.main import check
from bootstrap.cli.tickets import init
from panmesh import Plan, simulate_sites
from peer.base.logs import warn_once
from peer.errors import UserError
from peer.learning.training.tailoring import Sizes, tailored
from peer.observing.findings import findings
from peer.observing.presence import Presence, Sighting
from simulations.running.run import changed
from tests.support.simulator import tables
from tests.support.simulator.seams import simulate
from tests.support.simulator.world import World

pytestmark = pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")

TRIAL = {"name": "sites", "n": 3, "data": "own", "partition": {"kind": "sites", "names": [*"abc"]}}
OF_FLEET = {"name", "n", "partition", "until", "pace", "network"}


def founded(folder, given=None, **options):
    if given is not None:
        options["plan"] = folder / "given.toml"
        options["plan"].write_text(given.to_toml())
    init(folder / "fleet", listen="127.0.0.1:7700", **options)
    return Plan.load(folder / "fleet" / "plan.toml")


@pytest.mark.parametrize("method", ["auto", "cfl"])
def test_a_module_trains_in_a_fleet_as_in_its_trial(tmp_path, capsys, method):
    x = torch.randn(60, 3, generator=torch.Generator().manual_seed(0))
    loader = DataLoader(TensorDataset(x, (x[:, 0] > 0).long()), batch_size=16)
    sites = dict.fromkeys("ab", (loader, loader))
    trial = simulate_sites(sites, model=torch.nn.Linear(3, 2), methods=method, rounds=2).plan
    capsys.readouterr()
    fleet = founded(tmp_path, model="custom", method=method)
    assert "column" not in capsys.readouterr().out

    def settings(plan):
        training = tailored(plan, Sizes(60, 16, has_step=False)).training
        how = (plan.method, plan.prior, plan.final, plan.tailored, plan.matching.weighting)
        return training.model_dump(exclude={"prior"}), how

    # The trial's plan names the winner of its race. The fleet has its own race before it.
    assert fleet.training.optimiser == "auto"
    winner = {"training.optimiser": trial.training.optimiser, "training.lr": trial.training.lr}
    assert settings(changed(fleet, winner)) == settings(trial)


def test_more_and_other_devices_than_a_trial_had_learn_on_by_its_plan(tmp_path):
    header, *rows = tables.text_of(tables.rows_of("trial", 120)).splitlines()
    rows = [f"{row},{'xy'[number % 2]}" for number, row in enumerate(rows)]
    file = tmp_path / "all.csv"
    file.write_text("\n".join([f"{header},place", *rows]))
    keys = {"training.lr": 0.02, "training.steps": 2, "network.precision": "float16"}
    trial = simulate_sites(
        file, site="place", label=tables.LABEL, rounds=2, plan=keys, out=tmp_path / "t"
    ).plan
    fleet = founded(tmp_path, plan=tmp_path / "t" / "plan.toml", pace="30s")
    assert fleet.model_dump(exclude=OF_FLEET) == trial.model_dump(exclude=OF_FLEET)
    assert (fleet.n, fleet.partition.kind, fleet.until, fleet.pace) == (0, "none", "open", 30)
    assert (fleet.network.request_timeout, fleet.network.precision) == (30, "float16")

    async def story():
        world = World(tmp_path)
        (world.node.state / "plan.toml").write_text(fleet.to_toml())
        async with world:
            sites = world.join("a", "b", "c")
            await world.until(lambda: all(site.has_model and site.round > 4 for site in sites))

    simulate(story)


@pytest.mark.parametrize(
    ("keys", "options", "expected"),
    [
        ({}, {}, (3, 3, 40, None, 0)),
        ({}, {"pace": "10m"}, (0, 2, 40, "open", 600)),
        ({}, {"rounds": "7", "min_peers": 5}, (0, 5, 7, None, 0)),
        ({"until": 90, "pace": 5}, {"min_peers": 3}, (0, 3, 40, 90, 5)),
        ({"method": "dpsgd"}, {"pace": "10m"}, (3, 3, 40, "open", 600)),
        ({"privacy": {"noise": 1.0}}, {"min_peers": 3}, (0, 3, 40, None, 0)),
    ],
)
def test_who_learns_by_a_trials_plan_and_for_how_long(tmp_path, keys, options, expected):
    fleet = founded(tmp_path, Plan(**TRIAL, **keys), **options)
    assert (fleet.n, fleet.quorum, fleet.rounds, fleet.until, fleet.pace) == expected


@pytest.mark.parametrize(("members", "is_warned"), [(4, True), (5, False)])
def test_init_check_and_status_warn_if_k_leaves_no_choice(tmp_path, caplog, members, is_warned):
    warn_once.cache_clear()
    plan = founded(tmp_path, method="panm-grad", min_peers=members)
    warn_once.cache_clear()
    check(tmp_path / "fleet" / "plan.toml")
    assert caplog.text.count("until there are 5 devices") == 2 * is_warned
    sightings = {index: Sighting(Presence.ALIVE) for index in range(members)}
    found = findings(plan, sightings, 0.0, partial=False)
    assert [(own.cause, own.is_stuck) for own in found] == [("no-choice", False)] * is_warned


def test_a_plan_of_another_name_stays_as_it_is(tmp_path):
    written = Plan(**TRIAL | {"name": "clinics"})
    assert founded(tmp_path, written) == written


@pytest.mark.parametrize("method", ["panm-grad", "ifca", "fedavg", "kith"])
def test_init_takes_a_method(tmp_path, method):
    assert founded(tmp_path, method=method, label="y").method == method


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"method": "best"}, "there is no method best"),
        ({"method": "dpsgd"}, "fixed number of devices"),
        ({"method": "cfl", "given": Plan(**TRIAL)}, "have no effect"),
    ],
)
def test_init_refuses_and_leaves_nothing(tmp_path, options, words):
    with pytest.raises(UserError, match=words):
        founded(tmp_path, **options)
    assert not (tmp_path / "fleet").exists()
