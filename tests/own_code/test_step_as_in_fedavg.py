"""Under `auto`, a user's step gets what a plain FedAvg would give it, unless the plan says more."""

import numpy as np
import pytest
import torch

from peer.base.sources import Sources
from peer.learning.build import prepare
from peer.learning.ending.alone import trained_alone
from peer.learning.ending.network import Network
from peer.learning.learner import innermost
from peer.plan import Plan
from simulations.populations.reference import ReferencePopulation
from simulations.populations.stacked import StackedPopulation
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.own_code.opaque.programs import hits, network, plan_for, site, step
from tests.peer.matching.auto.small_fleet import Fleet
from tests.promises import habits, task
from tests.promises.columns import KINDS, Column
from tests.promises.runs import NO_MODEL_ALONE

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore")]
CODES = {"step": {"step": step}, "both": {"step": step, "evaluate": hits}}


def learners_of(plan, code):
    sources = [Sources(site(index), network, **CODES[code]) for index in range(plan.n)]
    return [prepare(plan, index, sources=own)[0] for index, own in enumerate(sources)]


@pytest.mark.parametrize("code", CODES)
@pytest.mark.parametrize("momentum", [None, 0.5])
def test_a_circle_of_everybody_is_fedavg_unless_the_plan_states_a_momentum(code, momentum):
    torch.manual_seed(0)
    matching = {"k": 2, "outer_momentum": momentum}
    keys = {"network": {"quantisation": 0.0}, "matching": matching}
    plan = plan_for(3, rounds=8, **keys, **({"task": {}} if code == "step" else {}))
    peers = ReferencePopulation(plan, plan.method, learners=learners_of(plan, code))
    plain = [*map(innermost, learners_of(plan, code))]
    common = plain[0].initial()
    for t in range(1, 5):
        peers.step(evaluate=False)
        common = np.mean([learner.fit(common, t) for learner in plain], axis=0)
    assert np.allclose(peers.models[0], common, atol=1e-5) == (momentum is None)


@pytest.mark.ci("step", "flower")
@pytest.mark.parametrize("kind", [name for name, kind in KINDS.items() if kind.has_own_step])
def test_no_kind_of_step_gets_a_momentum_by_default(kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def outputs(**matching):
        torch.manual_seed(0)
        program = Column(kind, has_validation=False).program(habits.Plain(), task.alike_sites())
        return program.simulate("auto", 6, final=NO_MODEL_ALONE, matching=matching)[0].outputs

    by_default = outputs()
    assert torch.allclose(by_default, outputs(outer_momentum=0.0), atol=1e-5)
    assert not torch.allclose(by_default, outputs(outer_momentum=0.5), atol=1e-2)


def test_nor_does_the_engine_give_a_step_one():
    def models(**matching):
        keys = {"n": 3, "method": "auto", "data": "digits", "final": NO_MODEL_ALONE}
        with PopulationMaker(ComputeOptions(sources=Sources(step=step)), workers=0) as maker:
            peers = maker.make(Plan.model_validate({**keys, "matching": matching}))
            assert isinstance(peers, StackedPopulation)
            for _ in range(3):
                peers.step(evaluate=False)
            return peers.models.copy()

    np.testing.assert_array_equal(models(), models(outer_momentum=0.0))
    assert not np.allclose(models(), models(outer_momentum=0.5), atol=1e-2)


@pytest.mark.parametrize("code", CODES)
def test_the_model_alone_is_the_steps_own_loop(code):
    plan = plan_for(2, rounds=8, task={})
    alone, loop = (innermost(learners_of(plan, code)[0]) for _ in range(2))
    expected = loop.initial()
    for t in range(1, 5):
        expected = loop.fit(expected, t)
    model, _ = trained_alone(alone, Network(alone.initial(), {}), range(1, 5), plan)
    np.testing.assert_array_equal(model, expected)


def test_the_last_circle_is_wide_and_leaves_a_peer_its_share():
    fleet = Fleet([40] * 10, rounds=12, **{"network.quantisation": 0})
    *_, before, last = fleet.rounds(12)
    assert [len(rows[0]["neighbours"]) for rows in (before, last)] == [3, 9]
    trained = np.array([peer.state.own for peer in fleet.peers])
    for index, model in enumerate(fleet.models):
        others = np.delete(trained, index, axis=0).mean(axis=0)
        np.testing.assert_allclose(model, trained[index] / 4 + 3 * others / 4, atol=1e-6)
