"""share = "sums" and epsilon in plans, in the laboratory and in the virtual network."""

import numpy as np
import pytest
from safetensors.numpy import load_file

from peer import Plan
from peer.base.sources import Sources
from peer.errors import UserError
from peer.masking import means
from peer.masking.means import Part, mean_of
from peer.masking.requests import Regrouped, in_one_place
from peer.runtime.start.plan_check import check_plan
from simulations.experiments.sites.planning import with_public_ranges
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from tests.simulations.test_sums import from_sums, sites, virtual
from tests.support.invited import Terminal
from tests.support.summed import summed_plan


def test_the_keys_change_no_other_plan_and_imply_each_other():
    assert not {"share", "epsilon ="} & {*Plan(n=3).to_toml().split("[")[0].split()}
    plan = Plan.from_toml("n = 3\nepsilon = 4")
    assert (plan.share, plan.method, plan.has_sums, plan.averages) == ("sums", "auto", True, False)
    assert (
        Plan.from_toml(plan.to_toml()) == plan == changed(Plan(n=3, method="auto"), {"epsilon": 4})
    )
    assert len({plan.digest, changed(plan, {"epsilon": 5}).digest, Plan(n=3).digest}) == 3


@pytest.mark.parametrize(
    ("keys", "told"),
    [
        ({"share": "sums", "method": "cfl"}, "cfl needs single models"),
        ({"share": "models", "epsilon": 1}, "it needs share"),
        ({"epsilon": 1, "privacy.noise": 1}, "both add noise"),
        ({"share": "sums", "defence.rule": "median"}, "judges single models"),
        ({"epsilon": 1, "final.blend": False}, "only the models from sums get noise"),
        ({"epsilon": 1, "task.kind": "classification"}, "classes must come from the plan"),
    ],
)
def test_a_plan_that_would_send_more_is_refused(keys, told):
    with pytest.raises(UserError, match=told):
        check_plan(changed(summed_plan(), keys), central=True)


def test_a_mean_is_of_three_givers_of_the_usual_size_and_is_never_asked_again(monkeypatch):
    monkeypatch.setattr(means, "_AT_ONCE", 2)
    parts = {i: Part((1, 5), np.arange(5.0) * i, i + 1) for i in range(3)}
    parts |= {3: Part((1, 5), np.ones(1)), 4: Part((1, 5))}
    found = in_one_place(mean_of(parts, (*parts,)))
    np.testing.assert_allclose(found.values, np.arange(5) * 8 / 6, rtol=1e-6)
    assert found.givers == 3
    assert in_one_place(mean_of({i: parts[i] for i in (0, 1, 3, 4)}, (0, 1, 3, 4))) is None
    program = mean_of(parts, (*parts,))
    program.send(program.send(next(program)))
    with pytest.raises(StopIteration) as end:
        program.send(Regrouped((0, 1, 2)))
    assert end.value.value is None


def exported(plan, **options):
    with PopulationMaker(ComputeOptions(**options), workers=0) as maker:
        population = maker.make(plan)
        *_, last = population.run()
        return np.array(population.exported), last


@pytest.mark.parametrize("model", ["mlp", "sklearn-sgd"])
def test_masked_averaging_is_fedavg_for_any_model(model):
    plan = Plan(n=4, rounds=3, method="fedavg", model=model)
    central, _ = exported(plan, reference=True)
    for options in ({"reference": True}, {}):
        summed, last = exported(changed(plan, {"share": "sums"}), **options)
        np.testing.assert_allclose(summed, central, atol=1e-3 * np.abs(central).max())
        assert last[0]["neighbours"] == [1, 2, 3]


@pytest.mark.parametrize("keys", [{}, {"share": "sums"}])
def test_the_engine_fits_the_models_from_sums(keys, tmp_path):
    plan, spec = sites(tmp_path, 3, **keys)
    assert (
        min(from_sums(row["verdict"]) for row in exported(plan, sources=Sources(data=spec))[1])
        > 0.3
    )


def test_epsilon_refuses_data_that_get_no_models_from_sums():
    with pytest.raises(UserError, match="epsilon is for tables and pretrained features"):
        exported(Plan(n=3, epsilon=4), reference=True)


@pytest.mark.parametrize(
    "keys", [{"share": "sums"}, {"epsilon": 4, "privacy": {"repeatable": True}}]
)
def test_the_virtual_network_has_the_bits_of_the_laboratory(keys, tmp_path):
    plan, spec = sites(tmp_path, 3, **keys)
    plan = with_public_ranges(plan, spec, "regression", "cpu")
    rows = virtual(plan, spec, tmp_path / "virtual")
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    for i in range(3):
        name = f"models/peer-{i:03}.safetensors"
        np.testing.assert_equal(
            *(load_file(tmp_path / own / name) for own in ("virtual", "laboratory"))
        )
        assert rows[i].epsilon == (pytest.approx(4, abs=1e-3) if plan.epsilon else None)
        assert rows[i].payload_sent > 0


def test_virtual_means_go_on_without_a_member_and_take_it_back(tmp_path):
    plan, spec = sites(tmp_path, 4, share="sums", rounds=16)
    script = [{"round": 2, "do": "kill", "peers": [1]}, {"round": 9, "do": "restart", "peers": [1]}]
    rows = virtual(plan, spec, tmp_path / "virtual", script=script)
    assert [(row.t, row.bag_size) for row in rows.values()] == [(16, 3)] * 4


@pytest.mark.ci("3-flags1-told1")
@pytest.mark.parametrize(
    ("count", "flags", "told"),
    [
        (2, ["--share", "sums"], ["sums need three sites", "no exported model uses anything"]),
        (3, ["--epsilon", "4"], ["only masked sums leave", "treated as public"]),
    ],
)
def test_simulate_sites_says_what_the_flags_mean(count, flags, told, tmp_path):
    sites(tmp_path, count)
    files = [f"{i}.csv" for i in range(count)]
    with Terminal(tmp_path) as terminal:
        done = terminal.run("simulations", "sites", *files, "--label", "y", "--out", "o", *flags)
    assert all(words in done.stdout + done.stderr for words in told)
    plan = Plan.load(tmp_path / "o" / "plan.toml")
    assert (plan.by_sums, bool(plan.encoding.columns)) == (True, count == 3)
