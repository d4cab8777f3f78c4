"""Mistakes in a user's `evaluate`, and honest functions that look like them."""

import math

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

from peer.base.logs import collected_warnings
from peer.errors import UserError
from peer.learning.measured.measure import Measure
from peer.learning.measured.parts import SomeBatches
from peer.learning.task_check import measure_keys
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_text import outcome_text
from peer.network.wire.contents import MASKED, contents_of
from peer.plan import Plan
from tests.own_code.opaque.programs import (
    federation,
    hits,
    last_scores,
    loader,
    network,
    plan_for,
    site,
)

pytestmark = pytest.mark.ci


class Stream:
    def __iter__(self):
        return iter(loader(32, 0))


LOADERS = {
    "plain": lambda: loader(36, 0),
    "two batches": lambda: loader(16, 0),
    "drop_last": lambda: loader(36, 0, drop_last=True),
    "part": lambda: SomeBatches(loader(80, 0), 3),
    "list": lambda: [*loader(16, 0)],
    "one batch": lambda: [*loader(8, 0)],
    "stream": Stream,
}


@pytest.mark.parametrize("make", LOADERS.values(), ids=LOADERS)
def test_only_values_of_parts_of_the_loader_are_averaged(make):
    def arrays(module, batches):
        labels = [y.float() for _, y in batches]
        return {
            "hits": torch.cat(labels),
            "batches": [float(y.mean()) for y in labels],
            "tokens": torch.cat(labels).repeat(9),
            "pair": [0.7, 2.5],
        }

    with collected_warnings() as notes:
        result = Measure(arrays, plan_for(2)).of(network(), make())
    assert [*result.numbers] == ["hits", "batches", "tokens"]
    assert ["2 values as pair" in note for note in notes] == [True]
    with pytest.raises(UserError, match="2 values as hits, which are not one for each sample"):
        Measure(lambda *_: [0.7, 2.5], plan_for(2)).of(network(), make())


def test_values_of_classes_do_not_decide():
    with pytest.raises(UserError, match="10 values as hits"):
        Measure(lambda *_: torch.rand(10), plan_for(2)).of(network(), loader(80, 0))


def finished(evaluate, *, validates=True, **keys):
    sites = [site(i, validates=validates, shift=i, train=16) for i in (0, 1)]
    population = federation(sites, evaluate=evaluate, rounds=2, **keys)
    with collected_warnings() as notes:
        verdicts = [scores.verdict for scores in last_scores(population)]
    return [model.tolist() for model in population.exported], verdicts, notes


@pytest.mark.parametrize("validates", [False, True])
def test_a_global_loader_ends_the_run(validates):
    test = loader(40, 9, shuffle=True)
    with pytest.raises(UserError, match="does not use the loader"):
        finished(lambda module, _: hits(module, test), validates=validates)


def test_the_batch_size_is_no_use_of_the_loader():
    test = loader(40, 9).dataset
    with pytest.raises(UserError, match="does not use the loader"):
        finished(lambda module, given: hits(module, DataLoader(test, given.batch_size)))


def test_a_list_of_measures_is_named_before_the_missing_metric():
    with pytest.raises(UserError, match="2 values without names"):
        Measure(lambda *_: [0.7, 2.5], Plan(n=2)).of(network(), loader(16, 0))


def test_a_mistyped_metric_gets_a_suggestion():
    with pytest.raises(UserError, match="nothing says whether") as caught:
        measure_keys("acuracy", None)
    assert "did you mean accuracy" in caught.value.hint


def test_a_global_network_ends_the_run():
    other = network()
    with pytest.raises(UserError, match="does not use the module"):
        finished(lambda module, data: (module.eval(), hits(other, data))[1])


def test_a_stored_verdict_of_such_a_function_opens_as_one_without_a_measure():
    fields = finished(hits)[1][0].model_dump() | {"flaw": "ignores-loader", "interval": None}
    verdict = Verdict.model_validate(fields)
    assert (verdict.flaw, verdict.measured_by) == (None, "nothing")


def test_honest_ties_are_no_fault():
    def perfect(module, batches):
        return float(all(module(x).isfinite().all() for x, _ in batches))

    def forgiving(module, batches):
        try:
            return 0 * float(hits(module, batches))
        except TypeError:
            return 0.0

    for evaluate in (perfect, forgiving):
        _, verdicts, notes = finished(evaluate, model=lambda: nn.Linear(8, 3))
        assert not any("does not use" in note for note in notes)
        assert [verdict.flaw for verdict in verdicts] == [None, None]


def test_a_number_that_is_not_finite_is_named():
    _, verdicts, notes = finished(lambda *_: math.nan)
    assert "on the test loader is not finite" in outcome_text(verdicts[0])
    assert any("hits is not finite" in note for note in notes)


def test_a_direction_against_a_known_name_gets_a_note():
    with collected_warnings() as notes:
        measure_keys("loss", "min")
        measure_keys("cindex", "min")
        measure_keys("loss", "max")
    assert ["a higher loss counts as better" in note for note in notes] == [True]


def test_an_opaque_device_sends_no_sums_over_rows():
    plan = plan_for(3, final={"sums": True})
    assert MASKED in contents_of(plan)
    unsent = {MASKED, "total", "training"}
    assert contents_of(plan, is_opaque=True).keys() == contents_of(plan).keys() - unsent
