"""A user's step gets one pass of its loader in a round, unless the plan asks for more."""

import networkx as nx
import pytest
import tomli_w
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from panmesh import Plan
from peer.base.sources import Sources
from peer.learning.build import prepare
from peer.learning.training.tailoring import samples_of_round
from peer.plan.adjustment import values_of, with_values
from peer.plan.history import resumed
from simulations.running.run import changed
from simulations.scenarios.spec.scenario import checked, load
from tests.own_code.made_up import clouds, network
from tests.own_code.test_own_loader import GOT, step
from tests.support.hosted import run

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

OWN = {"n": 2, "rounds": 2, "data": "own", "model": "custom", "method": "dpsgd"}
SAMPLES = [({}, 24), ({"lr": 0.1}, 24), ({"epochs": 2}, 48), ({"steps": 5, "batch": 8}, 40)]


def site(_index=0):
    return tuple(DataLoader(TensorDataset(*clouds(24)), 8) for _ in range(2))


def last_samples():
    return sum(map(len, GOT[-1][1]))


@pytest.mark.parametrize(("training", "samples"), SAMPLES)
def test_a_learner_trains_on_the_samples_that_count_as_its_time(training, samples):
    plan = Plan(**OWN, training=training)
    learner = prepare(plan, 0, sources=Sources(site(), network(6, 3), step=step))[0]
    learner.fit(learner.initial(), 1)
    assert last_samples() == samples_of_round(plan, learner) == samples


def test_panmeshs_own_step_keeps_two_epochs():
    plan = Plan(**OWN)
    learner = prepare(plan, 0, sources=Sources(site(), network(6, 3)))[0]
    assert samples_of_round(plan, learner) == 48


@pytest.mark.parametrize(("training", "samples"), SAMPLES)
def test_on_a_topology(training, samples):
    plan = {"method": "dpsgd", "rounds": 2, "training": training}
    sites = {0: site(), 1: site()}
    panmesh.simulate_topology(nx.path_graph(2), plan, model=network(6, 3), data=sites, train=step)
    assert last_samples() == samples


@pytest.mark.parametrize("training", [{}, {"lr": 0.1}, {"epochs": 2}, {"epochs": 2, "lr": 0.1}])
def test_files_and_changes_keep_whether_epochs_are_given(training, tmp_path):
    plan = Plan(n=4, training=training)
    (tmp_path / "s.toml").write_text(checked({"plan": plan}).changed({"links.loss": 0.1}).to_toml())
    copies = [Plan.from_toml(plan.to_toml()), changed(plan, {"seed": 0})]
    copies.append(load(tmp_path / "s.toml").plan)
    short = plan.model_dump(mode="json", exclude_defaults=True)  # as a trial writes it for devices
    copies.append(Plan.from_toml(tomli_w.dumps(short)))
    for copy in copies:
        assert copy.training.gives_epochs == ("epochs" in training)
        assert copy.digest == plan.digest


def test_a_resumed_federation_keeps_its_passes():
    silent, stating = Plan(n=4), Plan(n=4, training={"epochs": 2})
    assert resumed(silent, stating, 1).training.gives_epochs
    assert not resumed(silent, silent, 1).training.gives_epochs
    assert resumed(Plan(n=4, training={"epochs": 1}), stating, 1).training.epochs == 1
    assert not with_values(silent, values_of(silent)).training.gives_epochs


def test_on_devices(tmp_path):
    run(Plan(**OWN), data=[site(), site()], model=network(6, 3), train=step, state=tmp_path)
    assert last_samples() == 24


def test_the_default_stays_in_the_digest_and_in_a_whole_dump():
    assert Plan(n=4).digest == Plan(n=4, training={"epochs": 2}).digest
    assert Plan(n=4).model_dump()["training"]["epochs"] == 2
