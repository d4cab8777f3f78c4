"""A peer's verdict against its app's model alone, and its choice between the two."""

import math
from pathlib import Path

import numpy as np
import pytest
from scipy.stats import multinomial

from bootstrap.cli.status import look_at
from peer.base.condition import Cause, Condition
from peer.base.flower_app import FlowerApp
from peer.errors import PanmeshWarning
from peer.export.model import export_model
from peer.learning.blend.access import concluded, reopen
from peer.learning.flower.build import OpenApp
from peer.learning.learner import MAKING, local_state, restore, tensors_of
from peer.metrics import verdict_text
from peer.metrics.measured_verdicts import measured_federation
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_of_app import accuracy_margin
from peer.observing import overview
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.runs.rows import read_metrics
from tests.flower.apps import MEAN, calls, learner_of, write_app
from tests.flower.test_fleet import join
from tests.flower.test_runs import final_arrays
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
CHOOSING = {"method": "fedavg", "rounds": 4, "final": {"blend": True}}
BEFORE_TRAINING = "    arrays, count ="
SUM_IN_STATE = {
    BEFORE_TRAINING: "    context.state['sum'] = MetricRecord({'w': w.sum()})\n" + BEFORE_TRAINING,
    '"num-examples": 100}': '"num-examples": 100, "sum": context.state.get("sum", {}).get("w", 0)}',
}
"""The state then tells which model was trained last, and the evaluation shows it."""


def trained(learner, rounds, *, sign=1):
    """Return the model after some rounds, in which the "federation" multiplies it by `sign`."""
    model = learner.initial()
    for t in rounds:
        model = learner.fit(sign * model, t)
    return sign * model


def test_the_model_alone_is_kept_with_its_state_and_the_rounds_go_on_without_it(tmp_path):
    app = write_app(tmp_path, edits=SUM_IN_STATE)
    by_itself = learner_of(app, method="local", rounds=4)
    expected = trained(by_itself, range(1, 5))
    state_alone = local_state(by_itself)
    alone = by_itself.evaluate(expected)
    learner = learner_of(app, **CHOOSING)
    federated = trained(learner, range(1, 5), sign=-1)
    before = learner.evaluate(federated)
    assert before.by_app == "fair"

    kept = concluded(learner, federated, None, 4)
    restarted = learner_of(app, **CHOOSING)
    restore(restarted, state := local_state(learner))
    assert np.array_equal(kept, expected)
    np.testing.assert_equal(tensors_of(learner, kept), tensors_of(by_itself, expected))
    assert np.array_equal(*(own["step/flower.context"] for own in (state, state_alone)))
    for own in (learner, restarted):
        scores = own.evaluate(kept)
        assert (scores.metrics, scores.by_app) == (alone.metrics, "optimistic")
        assert (scores.verdict.parts, scores.verdict.alone) == ({"network": 1}, alone.accuracy)
        assert verdict_text.outcome_text(scores.verdict).startswith("no gain")
        reopen(own)
        assert own.evaluate(federated).metrics == before.metrics != alone.metrics


def test_without_a_choice_a_device_exports_the_federated_model_and_tells_the_loss(
    tmp_path, all_calls
):
    app = write_app(tmp_path)
    plan = Plan(n=4, model="flower", method="fedavg", rounds=4, final={"verdict": True}, **MEAN)
    learner = OpenApp(FlowerApp.of(app), plan, is_simulated=False).learner(0)
    federated = trained(learner, range(1, 5), sign=-1)
    assert concluded(learner, federated, None, 4) is federated
    scores = learner.evaluate(federated)
    verdict = scores.verdict
    assert (verdict.outcome, verdict.rows, verdict.by_app) == ("loss", 100, "fair")
    assert (verdict.federated, scores.metrics["train_calls"]) == (scores.accuracy, 4)
    assert max(call["count"] for call in calls(all_calls, "evaluate", 0)) == 1


def test_a_state_without_a_model_alone_resumes(tmp_path):
    app = write_app(tmp_path)
    earlier = learner_of(app, method="fedavg", rounds=4)
    model = trained(earlier, range(1, 4))
    assert not any(name.startswith(MAKING) for name in local_state(earlier))
    learner = learner_of(app, method="fedavg", rounds=4, final={"verdict": True})
    restore(learner, local_state(earlier))
    model = concluded(learner, learner.fit(model, 4), None, 4)
    assert learner.evaluate(model).verdict.difference == 0


def test_a_loss_has_no_interval_and_lower_is_better(tmp_path):
    learner = learner_of(write_app(tmp_path), task={"metric": "loss"}, **CHOOSING)
    better = 2 * trained(learner, range(1, 5))
    assert concluded(learner, better, None, 4) is better
    verdict = learner.evaluate(better).verdict
    assert verdict.difference < 0
    assert "only if it is an accuracy" in verdict_text.outcome_text(verdict)


def test_the_best_round_is_kept_if_later_ones_are_worse(tmp_path):
    app = write_app(tmp_path)
    learner = learner_of(app, task={"metric": "loss"}, **CHOOSING)
    best = 2 * trained(learner_of(app, method="local", rounds=4), range(1, 5))
    for t, model in enumerate((learner.initial(), best, -best, -best), 1):
        learner.fit(model, t)
    assert np.array_equal(concluded(learner, -best, None, 4), best)
    assert learner.evaluate(best).verdict.parts == {"stopped-early": 1}


@pytest.mark.parametrize(("sign", "is_at_chance"), [(1, False), (0, True)])
def test_a_model_that_has_learned_nothing_is_at_chance(tmp_path, sign, is_at_chance):
    app = write_app(tmp_path, edits={'"num-examples": 100}': '"num-examples": 1000}'})
    learner = learner_of(app, method="fedavg", rounds=4, final={"verdict": True})
    model = concluded(learner, trained(learner, range(1, 5), sign=sign), None, 4)
    assert ("at-chance" in learner.evaluate(model).verdict.warnings) == is_at_chance


IN_A_FILE = """    file = pathlib.Path("head.txt")
    file.write_text((file.read_text() if file.exists() else "") + "x")
"""
ONLY_ONCE = """    pathlib.Path(str(config["server-round"])).mkdir()
"""


@pytest.mark.parametrize(
    ("code", "reason", "trainings"),
    [(IN_A_FILE, "head.txt", 4), (ONLY_ONCE, "fails", None)],
    ids=["file", "failure"],
)
def test_an_app_that_cannot_train_twice_runs_as_before(tmp_path, code, reason, trainings):
    app = write_app(tmp_path, edits={BEFORE_TRAINING: code + BEFORE_TRAINING})
    learner = learner_of(app, **CHOOSING)
    learner.whole.report_to(condition := Condition())
    model = trained(learner, range(1, 5), sign=-1)
    assert concluded(learner, model, None, 4) is model
    scores = learner.evaluate(model)
    assert (scores.verdict, scores.by_app) == (None, "fair")
    assert reason in condition.notices[Cause.NO_MODEL_ALONE].text
    assert trainings in (None, len(calls(app, "train", 0)))


@pytest.mark.parametrize("examples", [10, 30, 100])
def test_the_interval_of_an_accuracy_covers_in_the_worst_case(examples):
    """The probabilities are exact. No example has both models wrong, which is the worst case."""
    tables = [
        (b, c, examples - b - c) for b in range(examples + 1) for c in range(examples + 1 - b)
    ]
    margins = [accuracy_margin(1 - c / examples, 1 - b / examples, examples) for b, c, _ in tables]
    leads = np.array([(b - c) / examples for b, c, _ in tables])
    shares = [0.001, 0.01, 0.03, 0.1, 0.2, 0.3, 0.4, 0.499, 0.7, 0.9]
    covered = [
        multinomial.pmf(tables, examples, [p, q, 1 - p - q])[abs(leads - p + q) <= margins].sum()
        for p in shares
        for q in shares
        if p + q < 1
    ]
    print(f"{examples} examples: covered in at least {min(covered):.1%}")
    assert min(covered) >= 0.95
    assert accuracy_margin(1.0, 0.0, 9) is None


def verdict_after_choice(ours, theirs, examples):
    lead, margin = max(ours - theirs, 0), accuracy_margin(ours, theirs, examples)
    return Verdict(
        rows=examples,
        federated=theirs + lead,
        alone=theirs,
        alone_model="network",
        interval=margin and (lead - margin, lead + margin),
        parts={"federated" if ours >= theirs else "network": 1},
        measured_by="evaluate",
        by_app="optimistic",
    )


@pytest.mark.parametrize("sites", [3, 200])
def test_the_choice_between_equally_good_models_is_no_gain_of_the_federation(sites):
    wrong = np.random.default_rng(0).multinomial(400, [0.2, 0.2, 0.6], (40, sites))[..., :2] / 400
    federations = [[verdict_after_choice(1 - b, 1 - c, 400) for b, c in own] for own in wrong]
    assert sum(measured_federation(own)["outcome"] == "gain" for own in federations) <= 1
    bare = [own.model_copy(update={"interval": None}) for own in federations[0]]
    assert measured_federation(bare)["interval"] is None


@pytest.mark.release
@pytest.mark.timeout(900)
def test_the_interval_covers_the_true_lead_of_auto(tmp_path):
    """The truth is that of a million further examples."""
    app = write_app(tmp_path)
    x = np.random.default_rng(7).normal(size=(10**6, 5))
    covered = []
    for seed in range(10):
        code = Path(app, "small/app.py").read_text(encoding="utf-8")
        own = write_app(tmp_path / str(seed))
        drawn = code.replace("[index, part]", f"[index, part, {seed}]")
        Path(own, "small/app.py").write_text(drawn, encoding="utf-8")
        keys = {"n": 8, "rounds": 12, "seed": seed}
        found = []
        for method in ("local", "auto"):
            asked = {"method": method, "final": {"verdict": method == "auto"}}
            arrays = final_arrays(f"{method}-{seed}", own, keys | asked)
            found.append(
                [np.mean((x @ w + b > 0) == (x @ [2, -1, 1, 0, 1] > 0)) for w, b in arrays]
            )
        for row in read_metrics(Path(f"auto-{seed}"))[-8:]:
            low, high = row.verdict.interval
            covered.append(low <= found[1][row.index] - found[0][row.index] <= high)
    print(f"covered in {np.mean(covered):.1%} of {len(covered)} verdicts")
    assert np.mean(covered) >= 0.95


@pytest.mark.ci("fedavg")
@pytest.mark.parametrize("method", ["fedavg", "random"])
@simulated
async def test_an_unlike_device_of_an_open_fleet_exports_its_model_alone(tmp_path, method):
    app = write_app(tmp_path, edits={'index % context.run_config["groups"] == 1': "index == 2"})
    wishes = {"model": "flower", "method": method, "roles": TablePlan()}
    async with World(
        tmp_path, keys={"final": {"blend": True}, "pace": 10, "renew": 3, **MEAN}, **wishes
    ) as world:
        sites = [join(world, app, place) for place in (0, 1, 2, 3)]
        unlike = sites[2]
        await world.until(lambda: all(site.has_model for site in sites), 9000)
        await unlike.kill()
        first = usable_checkpoint(unlike.state).t
        unlike.start()
        await world.until(lambda: usable_checkpoint(unlike.state).t > first, 90000)
        log = await world.node.run(look_at(world.node.directory))
        await unlike.stop()

        t = usable_checkpoint(unlike.state).t
        rows = {row.t: row for row in read_metrics(unlike.state)}
        with pytest.warns(PanmeshWarning, match="trained without the federation"):
            export_model(unlike.state, "unlike.npz")
        w, b = np.load("unlike.npz").values()
        x = np.random.default_rng([2, 1]).normal(size=(100, 5))
        accuracy = np.mean((x @ w + b > 0) != (x @ [2, -1, 1, 0, 1] > 0))
        assert math.isclose(accuracy, rows[t].accuracy)
        assert rows[t].verdict.is_own_only
        assert rows[t].accuracy > 0.85
        assert rows[t - 1].accuracy < 0.5
        assert log.is_healthy, overview.problems(log)
        assert "chosen by the app's evaluation data" in overview.gain_lines(log)[-1]
        assert "the model alone is kept" in str(world.log)


def test_a_verdict_changes_nothing_of_a_server_optimiser(tmp_path):
    app = write_app(tmp_path, edits={"Slowing(FedAvg)": "Slowing(FedAdam)"})
    keys = {"n": 3, "rounds": 4, "method": "fedavg"}
    judged = final_arrays("judged", app, keys | {"final": {"verdict": True}})
    np.testing.assert_equal(judged, final_arrays("plain", app, keys))
    assert read_metrics(Path("judged"))[-1].verdict.by_app == "fair"
