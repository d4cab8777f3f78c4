"""The validation samples of all sites lower a trial's rate."""

import copy
from pathlib import Path

import pytest
import torch
from torch import nn

import panmesh
from bootstrap.cli.tickets import init
from peer.plan import Plan
from peer.plan.fitted_keys import FOR_ADAMW
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.experiments.sites.experiment import Experiment
from simulations.experiments.sites.pilots import RATE, chosen_settings
from simulations.running import workers
from simulations.running.workers import Workers
from tests.own_code.made_up import clouds, loaders

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]
DECAY = "training.weight_decay"
USUAL = FOR_ADAMW
SHORT = {"rounds": 20, "training.steps": 4}


class Touchy(nn.Module):
    """Its weights act `gain` times as strongly as usual, and so does any rate."""

    def __init__(self, gain=10_000):
        super().__init__()
        self.gain = gain
        self.layer = nn.Linear(4, 1)
        for weights in self.parameters():
            nn.init.zeros_(weights)

    def forward(self, x):
        return self.gain * self.layer(x.flatten(1))


def line(count):
    x = torch.randn(count, 4)
    return x.view(-1, 2, 2), x.sum(1) + 0.3 * torch.randn(count)


def trial_of(sites, model=Touchy, **keys):
    sources = sources_of(sites, {}, model=model)
    changes = {"model": "custom", **SHORT, **keys}
    changes = {key: value for key, value in changes.items() if value is not None}
    experiment = Experiment(sources, TablePlan(), methods=["auto"], seeds=[0], changes=changes)
    return experiment._trial(0, Path("unused"))[0]


def chosen(trial):
    return chosen_settings(trial, Workers((), in_process=True))


def test_a_rate_that_is_far_too_high_is_lowered_and_a_fleet_takes_that_over(tmp_path):
    sites = loaders(line, train=200)
    result = panmesh.simulate_sites(
        sites, model=Touchy, methods="auto", plan=SHORT, out=tmp_path / "trial"
    )
    assert result.plan.training.lr < USUAL["lr"] / 5
    assert f'lr = "auto from {result.plan.training.lr}"' in result.plan.to_toml()
    init(tmp_path / "fleet", listen="127.0.0.1:7700", plan=tmp_path / "trial" / "plan.toml")
    assert Plan.load(tmp_path / "fleet" / "plan.toml").training == result.plan.training


@pytest.mark.parametrize(
    ("given", "changed"),
    [
        ({DECAY: 0.0, "matching.t1": 15}, {RATE}),
        ({RATE: 0.0125, DECAY: 0.1234}, set()),
        ({"training.optimiser": "sgd"}, set()),
        ({"rounds": 19}, set()),
    ],
)
def test_only_keys_that_the_user_has_left_open_are_chosen(given, changed):
    assert chosen(trial_of(loaders(line, train=200), **given)).keys() == changed


def test_a_rate_of_the_users_stays_even_if_it_does_harm():
    assert not chosen(trial_of(loaders(line, train=200), **{RATE: 1.234}))


@pytest.mark.parametrize(("rounds", "spread"), [(4, 1.2), (20, 3.0)])
def test_a_pretrained_network_gets_a_gentler_rate_even_from_few_samples(rounds, spread):
    torch.manual_seed(0)
    network = nn.Sequential(nn.Flatten(), nn.Linear(6, 32), nn.ReLU(), nn.Linear(32, 3))
    x, y = clouds(3000, spread=spread)
    optimiser = torch.optim.Adam(network.parameters(), 0.01)
    for _ in range(100):
        optimiser.zero_grad()
        nn.functional.cross_entropy(network(x), y).backward()
        optimiser.step()
    sites = loaders(lambda count: clouds(count, spread=spread), 40)
    keys = {"training.steps": 12, "rounds": rounds}
    found = chosen(trial_of(sites, lambda: copy.deepcopy(network), **keys))
    assert found.keys() == {RATE}
    assert found[RATE] < USUAL["lr"] / 2


def test_no_test_sample_is_given_to_a_pilot(monkeypatch):
    sites = loaders(line, train=200)
    tests = torch.cat([test.dataset.tensors[0] for _, test in sites.values()])
    trial = trial_of(sites)
    seen = []
    forward = Touchy.forward
    monkeypatch.setattr(Touchy, "forward", lambda own, x: forward(own, seen.append(x) or x))
    assert chosen(trial)
    values = torch.cat(seen)[:, 0, 0]
    assert torch.isin(sites["north"][0].dataset.tensors[0][:, 0, 0], values).float().mean() > 0.9
    assert not torch.isin(tests[:, 0, 0], values).any()


@pytest.mark.ci("no validation samples", "findings")
@pytest.mark.parametrize(
    ("draw", "samples", "keys"),
    [
        (clouds, 4, {}),
        (clouds, 40, {"training.steps": None, "training.epochs": 1, "defence.gate": True}),
        (clouds, 40, {"share": "sums", "training.personal": ["head"]}),
        (lambda count: (x := clouds(count)[0], (x[:, 0] > 0).float()), 40, {}),
    ],
    ids=["no validation samples", "epochs and a gate", "sums and a personal head", "findings"],
)
def test_a_usual_module_keeps_about_the_usual_rate(draw, samples, keys):
    def model():
        return nn.Sequential(nn.Flatten(), nn.Linear(6, 8), nn.ReLU(), nn.Linear(8, 3))

    assert chosen(trial_of(loaders(draw, samples), model, **keys)).get(RATE, 1) >= USUAL["lr"]


@pytest.mark.release
def test_workers_make_the_same_choice(monkeypatch):
    monkeypatch.setattr(workers, "cores", lambda: 2)
    monkeypatch.setattr(workers, "MOST_WORKERS", 2)
    trial = trial_of(loaders(line, train=200))
    with Workers((), fits_tables=False) as pool:
        assert chosen_settings(trial, pool) == chosen(trial) != {}
        assert trial.suits_workers
        assert not pool.in_process
