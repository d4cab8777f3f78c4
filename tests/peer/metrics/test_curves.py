"""What the figures of the rounds say, and what of them may leave a site."""

import math
import random
from collections import namedtuple
from xml.etree import ElementTree

import numpy as np
import pytest
import torch

from peer.learning.training.own_step.returned import numbers_in
from peer.metrics.curves import Line, curves_of, rounds_sentence
from peer.metrics.headline import ACCURACY
from peer.metrics.learning import Learning
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.views.curves import curves_figure
from peer.views.terminal import round_line
from peer.views.tracking.tracker import figures_of

PLAN = Plan(n=4, rounds=30, method="fedavg")


def line_of(accuracy, loss, seed=0, plan=PLAN):
    draw = random.Random(seed)
    rows = [
        MetricRow(
            t=t,
            index=index,
            learning=Learning(
                training_loss=1 / t,
                validation={
                    "accuracy": accuracy(t) + 0.02 * index + draw.gauss(0, 0.005),
                    "loss": loss(t) + draw.gauss(0, 0.005),
                },
            ),
        )
        for t in range(1, plan.rounds + 1)
        for index in range(plan.n)
    ]
    return Line("<mine>", curves_of(rows), plan)


@pytest.mark.parametrize("seed", range(3))
def test_the_sentence_tells_too_few_rounds_from_too_many(seed):
    rising = line_of(lambda t: 0.4 + t / 100, lambda t: 2 - t / 30, seed)
    assert rounds_sentence(rising, ACCURACY).endswith("so try more rounds.")
    falling = line_of(lambda t: 0.8 - abs(t - 6) / 100, lambda t: 1 + t / 30, seed)
    assert "best in round 6" in (sentence := rounds_sentence(falling, ACCURACY))
    assert "so try fewer rounds" in sentence


def test_a_level_score_leaves_the_answer_to_the_loss():
    def line(loss):
        of_sites = {"validation/accuracy": lambda _: 0.8, "validation/loss": loss}
        rounds = range(1, 31)
        curves = {n: {i: {t: f(t) for t in rounds} for i in range(4)} for n, f in of_sites.items()}
        return Line("a", curves, PLAN)

    assert "the validation loss got worse" in rounds_sentence(line(lambda t: t), ACCURACY)
    assert "no clear change" in rounds_sentence(line(lambda _: 1), ACCURACY)


@pytest.mark.parametrize("loss", [lambda t: 10.0 ** (t / 2), lambda t: -t, lambda t: 1e15])
def test_the_picture_takes_any_numbers_and_keeps_names_as_text(loss):
    html = curves_figure([line_of(lambda _: 0.5, loss)], ACCURACY, lambda _: "<b>&")
    assert "<mine>" not in html and "<b>&" not in html
    drawings = ElementTree.fromstring(html.replace("&nbsp;", "").replace("&ensp;", "")).iter("svg")
    for drawing in (found := [*drawings]):
        for stroke in drawing.iter("polyline"):
            points = np.array([point.split(",") for point in stroke.get("points").split()], float)
            assert len(points) == 30 and (points >= 0).all() and (points <= [380, 240]).all()
    assert len(found) == 3


def test_a_figure_that_no_mean_could_hold_is_left_out():
    assert "validation/loss" not in line_of(lambda _: 0.5, lambda _: 1e308).curves


def test_what_a_step_returns_reaches_log_and_trackers_but_no_other_member():
    learning = Learning(returned={"age": 71.0}, validation={"accuracy": 0.5}, validation_samples=20)
    row = MetricRow(t=1, index=0, learning=learning)
    assert "age 71" in round_line(PLAN, row) and "validation accuracy 50" in round_line(PLAN, row)
    assert figures_of(row)["train/age"] == 71
    assert row.for_others(PLAN).learning == Learning(validation={"accuracy": 0.5})
    assert row.for_others(Plan(n=4, method="auto", share="sums")).learning is None
    assert learning.model_copy(update={"validation_samples": 2}).for_others() is None


@pytest.mark.parametrize(
    ("returned", "numbers"),
    [
        (None, {}),
        (torch.nn.Linear(1, 1), {}),
        (torch.tensor(2.0, requires_grad=True), {"value": 2}),
        ([1.0, torch.tensor(3.0)], {"value": 2}),
        ((np.float32(1), 3, "a"), {"value_0": 1, "value_1": 3}),
        ({"loss": math.nan, "weights": torch.ones(2, 2), "names": ["a"]}, {"loss": None}),
        (namedtuple("Out", "step metrics")(4, {"loss": 1.0}), {"step": 4, "metrics.loss": 1}),
    ],
)
def test_the_numbers_in_what_a_step_returns(returned, numbers):
    assert numbers_in(returned) == numbers
