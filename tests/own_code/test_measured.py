"""panmesh's own step trains, and the user's `evaluate` decides."""

import networkx as nx
import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from panmesh import export_model, load_model, simulate_topology
from peer.base.sources import Sources
from peer.errors import UserError
from peer.export.learned import model_of_tensors
from peer.learning.build import prepare, rebuild
from peer.learning.learner import local_state, restore, tensors_of
from peer.plan import Plan
from simulations.populations.reference import ReferencePopulation
from simulations.running.launcher import ProcessInputs
from simulations.running.run import run_processes
from tests.own_code.opaque.programs import hits, last_scores, loader, network, plan_for, site

pytestmark = pytest.mark.ci
OF_SITES = {"kind": "sites", "names": ["0", "1"]}


def finished(sites, model=network, evaluate=hits, **keys):
    """Return the population of two sites after its rounds, its scores, and site 0's card."""
    plan = plan_for(2, partition=OF_SITES, rounds=3, **keys)
    plan = plan if model else plan.model_copy(update={"model": "mlp"})
    sources = Sources(dict(enumerate(sites)), model, evaluate=evaluate)
    learners, cards = zip(
        *(prepare(plan, i, dealt=True, sources=sources) for i in (0, 1)), strict=True
    )
    population = ReferencePopulation(plan, plan.method, learners=learners)
    return population, last_scores(population), cards[0]


def exported(population, card):
    tensors = tensors_of(population.learners[0], population.exported[0])
    return model_of_tensors(card, tensors, population.plan.digest, population.t)


def watching(seen):
    def evaluate(module, batches):
        seen.append(batches)
        return hits(module, batches)

    return evaluate


@pytest.mark.parametrize("validates", [False, True])
def test_evaluate_gets_the_sites_own_loaders_and_the_exported_network(validates):
    sites = [site(i, validates=validates) for i in (0, 1)]
    seen = []
    population, scores, card = finished(sites, evaluate=watching(seen))
    assert all(any(own is given for own in seen) for given in sites[0][1:])
    assert population.learners[0].samples == 48
    assert population.learners[0].validates == validates
    model = exported(population, card)
    test = sites[0][-1]
    assert scores[0].named["hits"] == float(hits(model.network(), test)) > 0.6
    assert scores[0].verdict.measured_by == "evaluate"
    x, y = test.dataset.tensors
    assert (model.predict(x) == y.numpy()).mean() == pytest.approx(scores[0].named["hits"])


@pytest.mark.parametrize("model", [network, None], ids=["own", "built-in"])
def test_of_arrays_a_part_validates_and_is_never_trained_on(model):
    sites = [tuple(part.numpy() for part in loader(100, seed).dataset.tensors) for seed in (0, 1)]
    population, scores, card = finished(sites, model)
    learner = population.learners[0]
    sides = [{tuple(row.tolist()) for x, _ in own for row in x} for own in learner.whole.loaders]
    assert learner.samples == len(sides[0])
    assert min(map(len, sides)) > 10
    assert sum(map(len, sides)) == len(set().union(*sides)) == 100
    assert scores[0].named["hits"] > 0.6
    stored = local_state(learner)
    restore(rebuild(card, stored), stored)


def test_a_regression_is_measured_in_the_unit_of_its_network():
    def prices(seed):
        x = torch.randn(64, 4, generator=torch.Generator().manual_seed(seed))
        return TensorDataset(x, 500 + 80 * x[:, 0] + 5 * x[:, 1].square())

    @torch.no_grad()
    def error(module, batches):
        return torch.cat([module(x).squeeze(1) - y for x, y in batches]).abs().mean()

    task = {"kind": "regression", "metric": "error", "direction": "min"}
    sites = [(prices(i), prices(i + 2)) for i in (0, 1)]
    population, scores, card = finished(sites, lambda: nn.Linear(4, 1), error, task=task)
    wanted = error(exported(population, card).network(), DataLoader(sites[0][1], 64))
    assert scores[0].named["error"] == pytest.approx(float(wanted), rel=1e-4)
    assert 1 < wanted < 100


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"model": "sklearn-sgd"}, "no torch module"),
        ({"model": "hf:owner/name"}, "a head or an adapter"),
        ({"privacy": {"noise": 1.0}}, "epsilon does not count"),
        ({"training": {"prior": True}}, "the bare network"),
    ],
)
def test_what_evaluate_cannot_measure_is_refused(keys, cause):
    with pytest.raises(UserError, match=cause):
        prepare(Plan.model_validate({"n": 2, **keys}), 0, sources=Sources(evaluate=hits))


def test_a_table_is_refused(tmp_path):
    table = tmp_path / "rows.csv"
    table.write_text("a,b,y\n" + "".join(f"{i % 7},{i % 5},{i % 2}\n" for i in range(60)))
    with pytest.raises(UserError, match="evaluate: a table's model"):
        prepare(Plan(n=2, data="own"), 0, sources=Sources(f"{table}#label=y", evaluate=hits))


def test_a_module_that_panmesh_cannot_train_is_told_to_bring_its_step():
    with pytest.raises(UserError) as refusal:
        finished([site(0), site(1)], lambda: nn.Bilinear(8, 5, 3))
    assert "give your own step" in refusal.value.hint


def test_a_built_in_data_set_drifts_under_evaluate():
    plan = {"rounds": 3, "method": "local", "partition": {"kind": "rotation", "clusters": 2}}
    drift = {"round": 3, "do": "drift", "peers": [0], "cluster": 1}

    def scores(events):
        result = simulate_topology(
            nx.path_graph(2), plan, events=events, evaluate=hits, metric="hits", direction="max"
        )
        assert all(row["common_hits"] == row["hits"] for row in result.rows)
        return [row["hits"] for row in result.rows if row["node"] == 0]

    steady, drifting = scores([]), scores([drift])
    assert steady[:2] == drifting[:2]
    assert steady[2] > drifting[2]


@pytest.mark.release
def test_the_state_of_a_live_peer_loads_and_exports(tmp_path):
    task = {"metric": "hits", "direction": "max"}
    plan = Plan.model_validate({"n": 2, "rounds": 3, "method": "auto", "task": task})
    inputs = ProcessInputs(sources=Sources(evaluate="tests.own_code.opaque.programs:hits"))
    assert run_processes(plan, tmp_path / "run", inputs=inputs)["score_worst"] > 0.3
    state = min(tmp_path.glob("run/processes/**/model.json")).parent
    export_model(state, tmp_path / "model.safetensors")
    x = np.random.default_rng(0).random((5, 1, 8, 8), np.float32)
    model = load_model(state)
    answers = model.network()(torch.from_numpy(x)).argmax(1).tolist()
    assert model.predict(x).tolist() == answers
    assert load_model(tmp_path / "model.safetensors").predict(x).tolist() == answers
