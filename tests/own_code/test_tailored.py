"""The rules of a tailored plan: groups that pay, and one set of settings."""

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file
from torch import nn

import panmesh
from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.learning.build import prepare
from peer.learning.training.schedule import learning_rate
from peer.learning.training.tailoring import Sizes, needs_prior, tailored
from peer.plan import Plan
from peer.plan.module_settings import module_training
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.populations.attacks import Threat
from simulations.populations.reference import ReferencePopulation
from simulations.running.run import changed
from tests.own_code.made_up import clouds, federated, network, reported


def fleet_plan(**keys):
    return changed(Plan.from_toml(plan_text(Wishes("fleet", model="custom", rounds=10))), keys)


def normalised():
    return nn.Sequential(
        nn.Flatten(), nn.Linear(6, 12), nn.BatchNorm1d(12), nn.ReLU(), nn.Linear(12, 3)
    )


def plain():
    return network(6, 3)


def site(turn=0, shift=0.0, count=100):
    """Return a site whose classes are renamed by `turn`, and whose inputs are moved by `shift`."""
    x, y = clouds(count)
    return x + shift, (y + turn) % 3


def learner_of(plan, index, data, model):
    return prepare(plan, index, sources=sources_of(data, {}, model=model))[0]


def population(sites, model=plain, threat=None, **keys):
    plan = fleet_plan(n=len(sites), **keys)
    learners = [learner_of(plan, i, data, model) for i, data in enumerate(sites)]
    return ReferencePopulation(plan, plan.method, learners=learners, threat=threat)


@pytest.mark.ci("0")
@pytest.mark.parametrize("seed", range(4))
def test_a_bag_has_exactly_those_whose_labels_agree(seed):
    torch.manual_seed(seed)
    rng = np.random.default_rng(seed)
    turns = rng.integers(1 + seed % 3, size=6).tolist()
    peers = population([site(turn, rng.normal(0, 0.1)) for turn in turns], seed=seed)
    for _ in range(7):
        peers.step(evaluate=False)
    for i, matcher in enumerate(peers.matchers):
        assert matcher.bag == {j for j, turn in enumerate(turns) if turn == turns[i] and j != i}


def test_groups_share_the_body_and_keep_their_heads():
    torch.manual_seed(0)
    # With either of these, a peer adds something of its own to the mean.
    keys = {"matching.outer_momentum": 0, "network.quantisation": 0}
    peers = population([site(i % 2) for i in range(6)], **keys)
    for _ in range(4):
        peers.step(evaluate=False)
    first, stranger, member = map(peers.manifest.unflatten, peers.models[:3])
    assert np.allclose(first["1.weight"], stranger["1.weight"], atol=1e-6)
    assert np.allclose(first["3.weight"], member["3.weight"], atol=1e-6)
    assert not np.allclose(first["3.weight"], stranger["3.weight"], atol=0.05)


@pytest.mark.ci("sign-flip")
@pytest.mark.parametrize("attack", ["sign-flip", "gaussian"])
def test_an_attacker_does_not_spoil_the_federated_network(attack):
    torch.manual_seed(0)
    threat = Threat(attack, 0.2)
    peers = population([site() for _ in range(6)], threat=threat)
    for _ in range(9):
        peers.step(evaluate=False)
    for i in {*range(6)} - {*threat.attackers(peers.plan)}:
        assert peers.learners[i].evaluate(peers.models[i]).accuracy >= 0.9


@pytest.mark.release
def test_a_restart_in_any_round_changes_no_bit():
    torch.manual_seed(0)
    sites = [site(i % 2) for i in range(4)]
    steady, restarted = (population(sites, normalised, rounds=6) for _ in range(2))
    for _ in range(6):
        steady.step()
        fresh = population(sites, normalised, rounds=6)
        fresh.t = restarted.t
        for new, old in zip(fresh.peers, restarted.peers, strict=True):
            new.restore(old.saved())
        restarted = fresh
        restarted.step()
    for ours, theirs in zip(steady.peers, restarted.peers, strict=True):
        np.testing.assert_equal(ours.saved().local, theirs.saved().local)
        assert np.array_equal(ours.state.exported, theirs.state.exported)


def test_a_site_takes_its_own_statistics_unless_they_are_frozen():
    torch.manual_seed(0)
    plan = fleet_plan(n=2)
    home, away = (learner_of(plan, 0, site(shift=by), normalised).whole for by in (0, 5))
    model = home.initial()
    for t in range(1, 5):
        model = home.fit(model, t)
    rows = np.arange(away.samples)
    adapted = away.with_own_statistics(model, rows)
    assert away.evaluate(model).accuracy < 0.7
    assert away.evaluate(adapted).accuracy >= 0.9
    weights = away.manifest.trainable
    assert np.array_equal(adapted[:weights], model[:weights])
    frozen = np.concatenate([model[:weights], away.initial()[weights:]])
    assert away.with_own_statistics(frozen, rows) is frozen


def step(module, batches, t):
    optimiser = torch.optim.Adam(module.parameters(), 0.03)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


@pytest.mark.ci("panm-grad-None", "auto-step")
@pytest.mark.parametrize(
    ("method", "train"), [("panm-grad", None), ("panm-loss", None), ("cfl", None), ("auto", step)]
)
def test_with_a_blend_sites_in_conflict_lose_nothing(method, train):
    torch.manual_seed(0)
    sites = {str(i): site(i, shift=i, count=200) for i in range(3)}
    result = federated(sites, normalised, method, 6, {"final.blend": True}, train=train)
    assert reported(result) >= reported(result, method="best-alone") - 0.02 > 0.9


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "panm-grad", "cfl"])
def test_a_fleet_gets_the_very_models_of_its_trial(method, tmp_path):
    torch.manual_seed(0)
    sites = {str(i): site(i % 2, count=100 + 150 * i) for i in range(4)}
    trial = panmesh.simulate_sites(sites, model=normalised, methods=method, rounds=6)
    fleet = fleet_plan(n=4, rounds=6)
    chosen = trial.plan.training
    recipe = {"training.optimiser": chosen.optimiser, "training.lr": chosen.lr}
    assert changed(fleet, recipe).training == chosen
    assert method != "auto" or fleet.matching == trial.plan.matching
    x = clouds(20)[0]
    # The devices get the choice left open, and so must race as the trial has.
    plan = changed(trial.plan, {"training.optimiser": "auto", "training.lr": "auto"})
    for peer in panmesh.run(plan, data=sites, model=normalised, state=tmp_path):
        model = panmesh.load_model(peer.state, model=normalised)
        assert np.array_equal(model.scores(x), trial.models[peer.site].scores(x))


def test_a_table_keeps_its_settings_under_a_custom_model():
    plan = Plan.from_toml(plan_text(Wishes("fleet", TablePlan(label="y"), model="custom")))
    assert (plan.tailored, plan.training.lr_decay, plan.rounds) == (False, 0.9, 40)


def test_a_peer_tailors_only_what_the_user_has_left_open():
    sizes = Sizes(samples=800, batch=16, has_step=False)
    training = tailored(fleet_plan(), sizes).training
    assert (training.tailor, training.steps, training.batch) == (("lr",), 50, 16)
    given = {"training.lr": 0.5, "training.steps": 3, "training.batch": 7}
    plan = changed(Plan(n=2, training=module_training(given)), given)
    training = tailored(plan, sizes).training
    assert (training.lr, training.steps, training.batch) == (0.5, 3, 7)
    assert module_training({"training.optimiser": "sgd"})["weight_decay"] == 0.01
    assert needs_prior(fleet_plan(), np.repeat([0, 1], [80, 20]), 2)
    assert not needs_prior(fleet_plan(), np.repeat([0, 1], [55, 45]), 2)


def test_the_rate_falls_until_each_usable_model_of_an_open_fleet():
    plan = Plan.from_toml(plan_text(Wishes("fleet", model="custom")))
    for period in (range(1, 31), range(31, 41), range(991, 1001)):
        rates = [learning_rate(plan, t) for t in period]
        assert rates == sorted(rates, reverse=True)
        assert np.mean(rates) == pytest.approx(plan.training.lr / 2)


def test_the_file_of_local_fits_a_class_without_a_bias(tmp_path):
    torch.manual_seed(0)

    def model():
        return nn.Sequential(nn.Flatten(), nn.Linear(6, 2, bias=False))

    x, y = clouds(200, classes=5)
    sites = {"north": (x[:100], y[:100] // 4), "south": (x[100:], y[100:] // 4)}
    federated(sites, model, "auto", 2, out=tmp_path / "out")
    assert [*load_file(tmp_path / "out/models/local/north.safetensors")] == ["1.weight"]


@pytest.mark.release
def test_a_slow_network_finds_its_group_and_keeps_its_gain_in_open_rounds():
    torch.manual_seed(0)

    def waves(turn):
        y = torch.randint(4, (160,))
        x = torch.sin(torch.arange(24) * 0.4 * (1 + y.view(-1, 1, 1)) + 6 * torch.rand(160, 2, 1))
        return x + 0.7 * torch.randn_like(x), (y + turn) % 4

    def narrow():
        body = nn.Conv1d(2, 8, 7), nn.BatchNorm1d(8), nn.ReLU(), nn.AdaptiveAvgPool1d(1)
        return nn.Sequential(*body, nn.Flatten(), nn.Linear(8, 4))

    peers = population([*map(waves, (0, 2, 0, 2))], narrow, rounds=30, until="open")
    for _ in range(50):
        for peer in peers.peers:
            peer.reopen()
        peers.step(evaluate=False)
    assert [matcher.bag for matcher in peers.matchers] == [{2}, {3}, {0}, {1}]
    errors = [learner.progress.verdict.error for learner in peers.learners]
    assert sum(own.federated for own in errors) < sum(own.alone for own in errors)
