"""The sites choose their optimiser and rate, and nobody ends below what they have brought."""

import copy
import json
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pytest
import torch
from torch import nn

import panmesh
from bootstrap.cli.tickets import init
from peer.learning.blend.candidates import FEDERATED, INITIAL
from peer.learning.blend.summary import summarise
from peer.learning.blend.weighing.weights import Brought, with_initial
from peer.learning.race import entrant_of
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.experiments.sites.experiment import Experiment
from simulations.experiments.sites.forecast import Forecast
from simulations.experiments.sites.race import chosen_by_sites
from simulations.populations.central import CentralPopulation, LearnerClients
from simulations.populations.reference import ReferencePopulation
from simulations.running import workers
from simulations.running.run import changed
from simulations.running.workers import Workers
from tests.own_code.made_up import clouds, loaders
from tests.own_code.test_tailored import fleet_plan, learner_of, normalised, plain, site, step

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]
SHORT = {"rounds": 10, "training.steps": 4}


class Touchy(nn.Module):
    """Its weights act `gain` times as strongly as usual, and so does any rate."""

    def __init__(self, gain=3000):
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


def trial_of(sites, model=Touchy, train=None, **keys):
    sources = sources_of(sites, {}, model=model, step=train)
    changes = {"model": "custom", **SHORT, **keys}
    changes = {key: value for key, value in changes.items() if value is not None}
    experiment = Experiment(sources, TablePlan(), methods=["auto"], seeds=[0], changes=changes)
    return experiment._trial(0, Path("unused"))[0]


def chosen(trial, pool=None):
    with TemporaryDirectory() as folder:
        pool = pool or Workers((), in_process=True)
        return chosen_by_sites(trial, lambda _: pool, Forecast(Path(folder)))


def population_of(plan, sites, model=normalised):
    learners = [learner_of(plan, index, data, model) for index, data in enumerate(sites)]
    if plan.traits.is_central:
        return CentralPopulation(plan, plan.method, LearnerClients(learners)), learners
    return ReferencePopulation(plan, plan.method, learners=learners), learners


@pytest.mark.parametrize(("gain", "rate"), [(1, 0.02), (3000, 0.00005)])
def test_the_rate_follows_the_module(gain, rate):
    torch.manual_seed(0)
    assert chosen(trial_of(loaders(line, train=200), lambda: Touchy(gain))).recipe.lr == rate


def test_the_choice_is_shown_and_a_fleet_takes_it_over(tmp_path):
    torch.manual_seed(0)
    out = tmp_path / "trial"
    sites = loaders(line, train=200)
    result = panmesh.simulate_sites(sites, model=Touchy, methods="auto", plan=SHORT, out=out)
    words = "damped AdamW at a rate of 5e-05, chosen by the validation samples of 2 sites"
    assert words in " ".join(str(result).split())
    assert words in (out / "report.html").read_text(encoding="utf-8")
    init(tmp_path / "fleet", listen="127.0.0.1:7700", plan=out / "plan.toml")
    training = Plan.load(tmp_path / "fleet" / "plan.toml").training
    assert training == result.plan.training
    assert (training.optimiser, training.lr) == ("damped-adamw", 5e-5)
    assert "lr" not in training.tailor


@pytest.mark.parametrize("given", [{"training.lr": 1.234}, {"training.optimiser": "sgd"}])
def test_what_the_user_gives_is_not_raced(given):
    assert chosen(trial_of(loaders(line, train=200), **given)) is None


def test_an_unknown_optimiser_is_refused():
    with pytest.raises(panmesh.UserError, match="optimiser"):
        panmesh.simulate_sites(loaders(line), model=Touchy, plan={"training.optimiser": "adam"})


def test_a_users_step_is_not_raced():
    assert chosen(trial_of(loaders(clouds, 60), plain, train=step)) is None


@pytest.mark.parametrize("optimiser", ["adamw", "muon"])
def test_a_given_optimiser_stays(optimiser):
    trial = trial_of(loaders(clouds, 60), plain, **{"training.optimiser": optimiser})
    assert chosen(trial).recipe.optimiser == optimiser


def test_the_race_sees_no_test_sample_and_trains_on_no_validation_sample(monkeypatch):
    sites = loaders(line, train=200)
    tests = torch.cat([test.dataset.tensors[0] for _, test in sites.values()])
    trial = trial_of(sites)
    monkeypatch.setattr("peer.learning.from_samples.try_learner", lambda *_: None)
    seen = {True: [], False: []}
    forward = Touchy.forward

    def watched(module, x):
        if len(x) > 2:  # two samples try the module
            seen[module.training].append(x[:, 0, 0])
        return forward(module, x)

    monkeypatch.setattr(Touchy, "forward", watched)
    assert chosen(trial)
    trained, scored = torch.cat(seen[True]), torch.cat(seen[False])
    assert len(scored.unique()) == 40 * len(sites)
    assert not torch.isin(scored, trained).any()
    assert not torch.isin(tests[:, 0, 0], torch.cat([trained, scored])).any()


@pytest.mark.release
@pytest.mark.parametrize(
    "keys",
    [{"method": name} for name in ("auto", "panm-grad", "fedavg", "cfl")] + [{"share": "sums"}],
    ids=["auto", "panm-grad", "fedavg", "cfl", "sums"],
)
def test_a_plan_with_the_choice_repeats_the_run_bit_for_bit(keys):
    torch.manual_seed(0)
    sites = [site(count=100 + 200 * index) for index in range(3)]
    plan = fleet_plan(n=3, rounds=9, **keys)
    raced, learners = population_of(plan, sites)
    *_, last = raced.run()
    (choice,) = {entrant_of(learner).chosen for learner in learners}
    assert choice.sites == 3
    assert [row["notes"]["training"] for row in last] == [choice.to_json()] * 3
    repeated, learners = population_of(changed(plan, choice.recipe.keys), sites)
    assert entrant_of(learners[0]) is None
    *_, again = repeated.run()
    np.testing.assert_array_equal(repeated.exported, raced.exported)
    assert [row.get("verdict") for row in again] == [row.get("verdict") for row in last]


@pytest.mark.parametrize("keys", [{"method": "local"}, {"share": "sums", "epsilon": 4.0}])
def test_a_site_that_sends_no_errors_chooses_by_its_own(keys):
    def flat():
        return nn.Linear(6, 3)

    sites = [(x.flatten(1), y) for x, y in (site() for _ in range(3))]
    peers, learners = population_of(fleet_plan(n=3, rounds=4, classes=3, **keys), sites, flat)
    peers.step()
    assert [entrant_of(learner).chosen.sites for learner in learners] == [1, 1, 1]


def test_the_engine_chooses_as_the_reference_does(tmp_path):
    from simulations.running.maker import ComputeOptions, PopulationMaker
    from simulations.running.run import run_population

    training = {"optimiser": "auto", "lr": "auto", "steps": 3}
    plan = Plan(n=4, rounds=9, data="digits", model="mlp", method="random", training=training)
    found = []
    for is_reference in True, False:
        out = tmp_path / str(is_reference)
        with PopulationMaker(ComputeOptions(reference=is_reference), workers=0) as maker:
            run_population(plan, out, maker=maker)
        found.append(json.loads((out / "summary.json").read_bytes())["training"])
    assert found[0] == found[1]
    assert found[0]["sites"] == 4


@pytest.mark.release
def test_workers_make_the_same_choice(monkeypatch):
    monkeypatch.setattr(workers, "cores", lambda: 2)
    monkeypatch.setattr(workers, "MOST_WORKERS", 2)
    trial = trial_of(loaders(line, train=200))
    with Workers((), fits_tables=False) as pool:
        assert chosen(trial, pool) == chosen(trial) is not None
        assert not pool.in_process


def pretrained(spread):
    torch.manual_seed(0)
    network = nn.Sequential(nn.Flatten(), nn.Linear(6, 64), nn.ReLU(), nn.Linear(64, 3))
    x, y = clouds(3000, spread=spread)
    optimiser = torch.optim.Adam(network.parameters(), 0.01)
    for _ in range(60):
        optimiser.zero_grad()
        nn.functional.cross_entropy(network(x), y).backward()
        optimiser.step()
    return network


def mean_loss(network, loader):
    x, y = loader.dataset.tensors
    with torch.no_grad():
        return nn.functional.cross_entropy(network(x), y).item()


def test_a_pretrained_network_gets_a_gentle_rate():
    network = pretrained(3.0)
    sites = loaders(lambda count: clouds(count, spread=3.0), 40)
    trial = trial_of(sites, lambda: copy.deepcopy(network), **{"training.steps": 12})
    assert chosen(trial).recipe.lr <= 0.005


@pytest.mark.ci("8-0")
@pytest.mark.parametrize(("samples", "seed"), [(8, 0), (40, 1), (80, 2), (80, 3)])
def test_a_network_that_knows_its_task_is_not_given_up_by_chance(samples, seed):
    """Its few errors seldom fall among the validation samples, where surer networks then win."""
    torch.manual_seed(seed)
    network = nn.Sequential(nn.Flatten(), nn.Linear(16, 32), nn.ReLU(), nn.Linear(32, 3))
    directions = torch.randn(16, 3)

    def loader(count):
        x = torch.randn(count, 2, 8)
        labelled = torch.utils.data.TensorDataset(x, (x.flatten(1) @ directions).argmax(1))
        return torch.utils.data.DataLoader(labelled, 16)

    def brier(module, test):
        x, y = test.dataset.tensors
        return (module(x).softmax(1) - nn.functional.one_hot(y, 3)).square().sum(1).mean().item()

    overfit(network, [loader(3000).dataset.tensors] * 10, 1)
    sites = {name: (loader(samples), loader(1000)) for name in "abc"}
    result = panmesh.simulate_sites(
        sites, model=lambda: copy.deepcopy(network), methods="auto", rounds=12
    )
    losses = []
    for name, (_, test) in sites.items():
        model = result.models[name]
        assert brier(model.network(), test) < brier(network, test) + 0.01
        losses.append(brier(model.module(), test) - brier(network, test))
    assert np.mean(losses) < 0.01


def test_a_random_network_that_beats_a_constant_by_a_hair_keeps_no_weight():
    labels = np.random.default_rng(0).integers(2, size=40)
    # The training is right in only three samples of five, so few samples cannot prove its gain.
    is_right = np.arange(40) % 5 < 3
    trained = np.where(is_right, 0.4, 0.6)[:, None] * np.eye(2)[labels].dot([[1, -1], [-1, 1]])
    own = summarise({FEDERATED: trained, INITIAL: 0.499 * np.sign(trained)})

    def share_with(skill):
        shares = with_initial({FEDERATED: 1.0}, own, None, Brought(skill, classifies=True))
        return shares.get(INITIAL, 0.0)

    assert share_with(0.004) == 0 < share_with(0.5)


def overfit(module, batches, t):
    optimiser = torch.optim.Adam(module.parameters(), 0.05)
    for x, y in [*batches] * 20:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def loss_of(module, loader):
    return {"loss": mean_loss(module, loader)}


@pytest.mark.ci("step-task-False", "step-evaluate-True")
@pytest.mark.parametrize("has_validation", [True, False])
@pytest.mark.parametrize("evaluate", [None, loss_of], ids=["task", "evaluate"])
@pytest.mark.parametrize("train", [None, overfit], ids=["panmesh", "step"])
def test_a_harmful_training_is_never_a_gain_and_is_left_out(train, evaluate, has_validation):
    network = pretrained(3.0)

    def loader(count):
        samples = torch.utils.data.TensorDataset(*clouds(count, spread=3.0))
        return torch.utils.data.DataLoader(samples, 20)

    sizes = (60, 100, 300) if has_validation else (60, 300)
    sites = {name: tuple(map(loader, sizes)) for name in "abc"}
    plan = {} if train else {"training.lr": 0.05, "training.steps": 60}
    measure = {"evaluate": evaluate, "metric": "loss", "direction": "min"} if evaluate else {}
    result = panmesh.simulate_sites(
        sites, model=lambda: copy.deepcopy(network), methods="auto", rounds=4, plan=plan,
        train=train, **measure,
    )  # fmt: skip
    assert result.verdict["outcome"] != "gain"
    if has_validation:
        for name, (*_, test) in sites.items():
            final = result.models[name].network()
            assert mean_loss(final, test) < 1.05 * mean_loss(network, test)
