"""The user's measure decides the matching, the final network and the verdict."""

import math

import pytest
import torch

from peer.compute.lightning.datamodules import loaders_in
from peer.errors import UserError
from peer.learning.blend.access import final_stage_in
from peer.learning.measured.measure import Measure
from peer.plan import Plan
from tests.own_code.opaque.programs import federation, hits, last_scores, site, step

pytestmark = pytest.mark.ci


@pytest.mark.release
@pytest.mark.parametrize(
    ("factor", "offset", "validates"), [(1, 0, False), (-1000, 5, True), (1e-4, -3, False)]
)
def test_groups_are_found_whatever_the_scale_and_the_sign_of_the_measure(factor, offset, validates):
    sites = [site(i, shift=i % 2, validates=validates) for i in range(6)]
    population = federation(
        sites,
        evaluate=lambda module, loader: factor * float(hits(module, loader)) + offset,
        direction="max" if factor > 0 else "min",
    )
    last_scores(population)
    for index, peer in enumerate(population.peers):
        assert peer.matcher.bag == {j for j in range(6) if j % 2 == index % 2 and j != index}


@pytest.mark.release
@pytest.mark.parametrize("validates", [False, True])
def test_sites_that_are_alike_stay_together(validates):
    population = federation([site(i, validates=validates) for i in range(6)])
    last_scores(population)
    assert not any(peer.matcher.apart for peer in population.peers)


def test_the_test_loader_changes_no_model():
    def models(shift):
        sites = [(*site(i, validates=True)[:2], site(i, shift=shift)[1]) for i in range(3)]
        population = federation(sites)
        last_scores(population)
        return [model.tolist() for model in population.exported]

    assert models(0) == models(1)


@pytest.mark.release
def test_small_sites_gain_by_their_own_measure():
    sites = [site(i, train=6, signal=1.5) for i in range(8)]
    verdicts = [scores.verdict for scores in last_scores(federation(sites, rounds=12))]
    assert all(verdict.measured_by == "evaluate" for verdict in verdicts)
    assert sum(verdict.outcome == "gain" for verdict in verdicts) >= 4
    assert all(verdict.outcome != "loss" for verdict in verdicts)


def test_a_layer_that_only_the_step_makes_is_refused_if_evaluate_needs_it():
    def averaging(module, batches, t):
        step(module, batches, t)
        module.twin = torch.nn.Linear(8, 3)

    population = federation(
        [site(0), site(1)], train=averaging, evaluate=lambda module, data: hits(module.twin, data)
    )
    with pytest.raises(UserError, match="evaluate needs what the training step has done to"):
        population.step()


@pytest.mark.release
def test_a_renewal_that_is_clearly_worse_is_not_taken():
    def ruining(module, batches, t):
        step(module, batches if t < 12 else [(x, (y + 1) % 3) for x, y in batches], t)

    # With a blend, the model alone would be a renewal that is no worse.
    keys = {"until": "open", "renew": 6, "final": {"blend": False, "verdict": True}}
    population = federation([site(0), site(1)], train=ruining, **keys)
    scores = last_scores(population, 24)[0]
    assert scores.named["hits"] > 0.7
    assert "clearly worse" in scores.verdict.warnings["kept-model"]


def test_a_site_whose_data_grow_is_compared_with_a_model_alone_of_all_of_them():
    def alone_after(*sizes):
        state = None
        for size in sizes:
            population = federation([site(0, train=size), site(1)], until="open", renew=6)
            learner = population.learners[0]
            if state is not None:
                learner.restore(state)
            learner.conclude(learner.initial(), None, 12)
            state = learner.local_state()
        return learner.verdict.alone

    assert alone_after(3, 48) == alone_after(48) != alone_after(3)


def test_a_second_loader_of_the_test_samples_cannot_validate():
    train, test = site(0)
    again = torch.utils.data.DataLoader(test.dataset, 4, shuffle=True)
    with pytest.raises(UserError, match="the validation loader is the test loader"):
        federation([(train, again, test), site(1)])


@pytest.mark.parametrize(("data", "shared"), [("digits", True), ("own", None)])
def test_a_verdict_says_whether_the_plan_gives_all_sites_one_test_set(data, shared):
    scores = last_scores(federation([site(0), site(1)], data=data, rounds=1))
    assert scores[0].verdict.shared is shared


def test_an_accuracy_below_one_percent_wins_no_choice():
    measure = Measure(lambda value, _: {"accuracy": value}, Plan(n=2))
    first, second = (measure.of(percent, []) for percent in (0.8, 40.0))
    assert first.merit < second.merit
    assert second.numbers["accuracy"] == pytest.approx(measure.to_score * second.merit) == 0.4


def test_a_step_that_fails_in_the_fine_tuning_is_named(caplog):
    def of_two_rounds(module, batches, t):
        step(module, [batches, batches][t - 1], t)

    sites = [site(0), site(1)]
    last_scores(federation(sites, train=of_two_rounds, rounds=2, training={"fine_tune": 1}))
    assert "training.fine_tune ends early" in caplog.text


def test_samplers_may_divide_one_dataset_of_a_datamodule():
    import lightning

    data = site(0)[0].dataset

    def part(first):
        sampler = torch.utils.data.SubsetRandomSampler(range(first, first + 16))
        return lambda self: torch.utils.data.DataLoader(data, 8, sampler=sampler)

    def loaders(first_test):
        hooks = {"train": part(0), "val": part(16), "test": part(first_test)}
        members = {f"{side}_dataloader": hook for side, hook in hooks.items()}
        return loaders_in(type("Parts", (lightning.LightningDataModule,), members)(), "data")

    assert loaders(32)[1] is not None
    assert loaders(24)[1] is None


@pytest.mark.release
def test_the_interval_allows_for_the_luck_of_training_alone():
    population = federation([site(i, train=12, validates=True) for i in range(3)])
    widened = 0
    for learner, scores, model in zip(
        population.learners, last_scores(population), population.exported, strict=True
    ):
        choosing = final_stage_in(learner)
        judge, tests = choosing.whole.judge, choosing.whole.loaders.test
        alone = choosing.alone.network()
        rival, _ = choosing.whole.best_alone(alone, choosing.alone.last_forms()[0])
        lead = judge.lead(choosing.whole.network(model), rival, tests)
        last, mean = (judge.lead(one, alone, tests).size for one in choosing.alone.last_forms())
        luck = max(last, mean, (mean - last) / 2, (last - mean) / 2.4)
        luck *= bool(lead.size) and rival is alone
        low, high = scores.verdict.interval
        assert (high - low) / 2 == pytest.approx(math.hypot(lead.spread.margin, 1.96 * luck))
        widened += luck != 0
    assert widened
