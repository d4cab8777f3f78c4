"""Models from sums in the laboratory and the virtual network."""

import numpy as np
import pytest
from safetensors.numpy import load_file

from peer import Plan
from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning.blend.candidates import FROM_SUMS
from peer.metrics.verdict_figures import with_partners
from peer.runtime.start.idle_keys import warn_of_idle_keys
from peer.runtime.start.plan_check import check_plan
from peer.storage.runs.rows import read_metrics
from simulations.experiments.bench.tree_speed import run_trees, trees_table
from simulations.experiments.sites.lines import Lines
from simulations.populations.attacks import Threat
from simulations.populations.stacked import StackedPopulation
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.simulations.engine.test_sharded import engine
from tests.support.summed import frame, summed_plan


def sites(folder, count, rows=100, change=lambda _, table: table, **keys):
    """Write the sites' tables; return their plan and spec."""
    for i in range(count):
        change(i, frame(i, rows)).to_csv(folder / f"{i}.csv", index=False)
    partition = {"kind": "sites", "names": [*map(str, range(count))]}
    spec = "table:" + "|".join(str(folder / f"{i}.csv") for i in range(count))
    return summed_plan(n=count, partition=partition, **keys), spec


def last_rows(plan, spec, **options):
    with PopulationMaker(
        ComputeOptions(reference=True, **options, sources=Sources(data=spec)), workers=0
    ) as maker:
        *_, last = maker.make(plan).run(evaluate_every=plan.rounds)
    return last


def from_sums(verdict):
    return sum(verdict.parts.get(name, 0) for name in FROM_SUMS)


def virtual(plan, spec, out, **tables):
    scenario = Scenario.model_validate({"plan": plan.model_dump(exclude_none=True), **tables})
    compute = ComputeOptions(exact=True, sources=Sources(data=spec))
    run_scenario(scenario, out, compute=compute, workers=0, models=True)
    return {row.index: row for row in read_metrics(out)}


def test_the_key_changes_no_other_plan():
    plan = Plan(n=3, method="auto")
    assert "sums" not in plan.to_toml()
    assert changed(plan, {"final.sums": False}).digest == plan.digest
    assert changed(plan, {"final.sums": True}).digest != plan.digest


@pytest.mark.parametrize(
    ("keys", "has_sums"),
    [
        ({"method": "fedavg"}, True),
        ({"method": "local"}, False),
        ({"final.blend": False}, False),
        ({"final.single_network": True}, False),
        ({"privacy.noise": 1.0}, False),
    ],
)
def test_which_plans_have_sums(keys, has_sums):
    assert changed(summed_plan(), keys).has_sums == has_sums


@pytest.mark.parametrize(
    ("keys", "told"), [({"n": 2}, "need 3 members"), ({"final.blend": False}, "has no effect")]
)
def test_a_plan_whose_sums_cannot_come_is_warned_of(keys, told, caplog):
    warn_once.cache_clear()
    plan = changed(summed_plan(), keys)
    check_plan(plan)
    warn_of_idle_keys([plan])
    assert told in caplog.text


@pytest.mark.parametrize("key", ["sums", "final.sum", "training.sums"])
def test_a_misplaced_key_is_told_its_name(key):
    with pytest.raises(UserError) as given:
        changed(Plan(n=3), {key: True})
    with pytest.raises(UserError) as written:
        Plan.from_toml(f"n = 3\n{key} = true")
    assert given.value.hint == "did you mean final.sums?"
    assert written.value.hint.startswith(given.value.hint)


def test_simulate_sites_gives_them_to_methods_with_a_blend_unless_told():
    found = []
    for told in (None, True, False):
        common = changed(summed_plan(method="auto"), {"final.sums": bool(told)})
        lines = Lines(common=common, methods=["auto", "fedavg"], changes={"final.sums": told})
        found += [lines.plan_of(method).has_sums for method in lines.methods]
    assert found == [True, False, True, True, False, False]


@pytest.mark.ci("auto")
@pytest.mark.parametrize("method", ["auto", "fedavg"])
@pytest.mark.usefixtures("small_forests")
def test_the_virtual_network_has_the_bits_of_the_laboratory_and_counts_the_bytes(method, tmp_path):
    plan, spec = sites(tmp_path, 3, method=method)
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=spec)), workers=0
    ) as maker:
        run_population(plan, tmp_path / "laboratory", maker=maker, models=True)
    rows = virtual(plan, spec, tmp_path / "virtual")
    for i in range(3):
        name = f"models/peer-{i:03}.safetensors"
        np.testing.assert_equal(
            *(load_file(tmp_path / d / name) for d in ("virtual", "laboratory"))
        )
        assert from_sums(rows[i].verdict) > 0.3
        assert rows[i].payload_sent > 2e6


def test_a_virtual_member_that_dies_in_a_fit_costs_a_step_and_fetches_the_models(tmp_path):
    plan, spec = sites(tmp_path, 4, rounds=12)
    script = [
        {"second": 6.0, "do": "kill", "peers": [1]},
        {"round": 9, "do": "restart", "peers": [1]},
    ]
    tables = {"script": script, "peers": {"speed": 1000}, "links": {"latency": 0.1}}
    rows = virtual(plan, spec, tmp_path / "out", **tables)
    times = {row.t: row.time for row in read_metrics(tmp_path / "out") if row.index == 0}
    assert times[6] < 6.0 < times[7] - plan.network.request_timeout
    assert min(from_sums(rows[i].verdict) for i in range(4)) > 0.3


@pytest.mark.ci
def test_a_fifth_of_liars_leaves_no_honest_site_worse_than_alone(tmp_path):
    plan, spec = sites(tmp_path, 5, 400)
    threat = Threat("sign-flip", share=0.2)
    honest = [
        r for r in last_rows(plan, spec, threat=threat) if r["index"] not in threat.attackers(plan)
    ]
    assert max(row["verdict"].federated / row["verdict"].alone for row in honest) <= 1.02


@pytest.mark.release
def test_two_groups_that_label_oppositely_lose_nothing_to_the_sums(tmp_path):
    def opposed(i, table):
        return table.assign(y=table.y * (-1) ** i)

    plan, spec = sites(tmp_path, 6, 150, opposed, rounds=12, training={"steps": 12, "batch": 16})
    errors = [
        np.mean(
            [row["verdict"].federated for row in last_rows(changed(plan, {"final.sums": on}), spec)]
        )
        for on in (True, False)
    ]
    assert errors[0] <= 1.02 * errors[1]


@pytest.mark.release
def test_shards_as_on_ray_have_the_bits_of_one_engine(tmp_path):
    plan, spec = sites(tmp_path, 3)
    plan = changed(plan, {"method": "panm-loss", "final.blend": True})  # auto stays on one node
    with engine(plan, (0, 1, 3), exact=True, data=spec) as shards:
        *_, last = StackedPopulation(plan, plan.method, engine=shards).run()
    verdicts = [row["verdict"] for row in last]
    assert verdicts == [row["verdict"] for row in last_rows(plan, spec)]
    # Whoever has a model from sums has learned with others, also without a partner.
    assert not any(with_partners(own, ()).is_apart for own in verdicts)


def test_two_sites_do_without(tmp_path):
    assert [from_sums(row["verdict"]) for row in last_rows(*sites(tmp_path, 2))] == [0, 0]


@pytest.mark.release
def test_the_benchmark_gives_lightgbm_the_same_error_to_reach():
    pytest.importorskip("lightgbm")
    (row,) = run_trees([500])
    assert row["lightgbm_error"] < 1.2 * row["error"] < 0.6
    assert row["ratio"] == row["seconds"] / row["lightgbm_seconds"]
    assert trees_table([row]).splitlines()[2].startswith("| 500 |")
