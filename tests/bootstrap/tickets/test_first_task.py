"""A federation finds its task from the labels of the first devices, and `init` refuses a label
that the model to start from does not have."""

from contextlib import nullcontext

import numpy as np
import pandas as pd
import pytest

from bootstrap.cli.serving import serve_directory
from bootstrap.server import BootstrapNode
from bootstrap.tickets.admissions import Admissions
from bootstrap.tickets.first_plan import Wishes, check_labels, plan_text
from bootstrap.tickets.guesses import Guesses
from peer.base.tasks import background
from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import Schema
from peer.errors import UserError
from peer.joining.task_guess import awaits_task, decided_task, guess_task
from peer.network.wire.messages import Guess
from peer.plan import Plan
from peer.plan.tables.data import TablePlan
from tests.support.invited import federation, table_plan

pytestmark = pytest.mark.simulated

LABEL = TablePlan(label="y")
FIRST = plan_text(Wishes("air", LABEL))
RNG = np.random.default_rng(0)


def write(path, labels):
    x = np.random.default_rng(len(labels)).normal(size=len(labels))
    pd.DataFrame({"x": x, "y": labels}).to_csv(path, index=False)
    return str(path)


@pytest.mark.parametrize(
    ("sites", "task"),
    [
        ([RNG.normal(size=80), RNG.normal(size=12)], "regression"),
        ([RNG.integers(300, size=200), [10, 20] * 6], "regression"),
        ([RNG.integers(300, size=60), [10, 20, 30] * 100], "regression"),
        ([RNG.integers(4, size=200), [0, 1, 2, 3, 1]], "classification"),
        ([["ill", "well"] * 50, [0, 1] * 50], "classification"),
        ([["ill", "well"] * 50, RNG.normal(size=60)], "classification"),
        ([["038.9", "428.0", "486"] * 40, ["250.1", "428.0", "486"] * 20], "classification"),
        ([["ill", "well"] * 10, RNG.normal(size=60)], "regression"),
    ],
)
def test_the_devices_decide_as_if_their_labels_were_in_one_table(tmp_path, sites, task):
    plan = Plan.from_toml(FIRST)
    guessed = [guess_task(write(tmp_path / f"{i}.csv", own), plan) for i, own in enumerate(sites)]
    assert decided_task(guessed) == task


@pytest.mark.parametrize(
    ("wishes", "kind", "awaits"),
    [
        ({}, "classification", True),
        ({"task": "classification"}, "classification", False),
        ({"task": "regression"}, "regression", False),
        ({"metric": "mae"}, "regression", False),
        ({"metric": "auc"}, "classification", False),
        ({"roles": TablePlan(label="y", positive=(">0",))}, "classification", False),
        ({"roles": TablePlan()}, "classification", False),
    ],
)
def test_only_a_label_without_further_wishes_leaves_the_task_open(wishes, kind, awaits):
    plan = Plan.from_toml(plan_text(Wishes("air", LABEL)._replace(**wishes)))
    assert (plan.task.kind, plan.task.metric) == (kind, wishes.get("metric"))
    assert awaits_task(plan) == ("infer" in plan.to_toml()) == awaits


def test_listed_classes_and_privacy_leave_nothing_to_guess():
    assert not awaits_task(Plan.from_toml(f'class_names = ["a", "b"]\n{FIRST}'))
    assert not awaits_task(table_plan(task={"infer": True}, privacy={"noise": 1.0}))


@pytest.mark.parametrize("text", [FIRST, FIRST.replace("infer = true", '"infer" = true')])
def test_the_node_writes_the_task_once_a_quorum_is_present(tmp_path, text):
    file, now = tmp_path / "plan.toml", 0
    file.write_text(text)
    heard = Guesses(Plan.load(file), file, lambda: now)
    said = {"plan": Plan.load(file).digest, "is_quantity": True, "rows": 90}
    north, south = (Guess(sender=digit * 32, **said) for digit in "ab")
    for now, guess in ((0, north), (5, north), (30, south), (35, south), (36, north)):  # noqa: B007
        heard.take(guess)
        assert file.read_text() == text
    now = 40
    heard.take(south)
    assert Plan.load(file) == Plan.from_toml(plan_text(Wishes("air", LABEL, "regression")))
    assert file.read_text().startswith(FIRST[: FIRST.index("[task]")])  # with every comment


async def test_devices_learn_a_numeric_label_as_a_regression(tmp_path):
    async with federation(tmp_path, table_plan(table={"label": "y"}, task={"infer": True})) as made:
        await made.stop("node")
        directory = made.directory

        def node(plan):
            entrance = Admissions(directory)
            return BootstrapNode(plan, listen="", state=directory.run, admissions=entrance)

        async with background() as start:
            start(serve_directory(directory, None, node, None), "node")
            made.peer("large", data=write(tmp_path / "large.csv", np.arange(200) % 70))
            made.peer("small", data=write(tmp_path / "small.csv", [10, 20] * 6))
            await made.until(lambda: made.round_of("large") and made.round_of("small"))
    assert directory.plan().task.kind == "regression"
    assert Plan.load(tmp_path / "small" / "plan.toml").task.kind == "regression"


@pytest.mark.parametrize(
    ("names", "roles", "cause"),
    [
        (("well", "ill"), {"label": "Diagnosis", "positive": "ill"}, None),
        (("0", "1"), {"positive": ">0"}, None),
        (("well", "ill"), {"label": "outcome"}, "predicts diagnosis, not outcome"),
        (("well", "ill"), {"positive": "sick"}, "it has well, ill"),
        (("well", "ill"), {"positive": "well"}, "it has well, ill"),
        (("a", "b", "c"), {"positive": "b"}, "it has a, b, c"),
    ],
)
def test_init_compares_label_and_classes_with_the_model_to_start_from(names, roles, cause):
    card = ModelCard("mlp", None, 0, Schema((3,), len(names), names), labels=("diagnosis",))
    with pytest.raises(UserError, match=cause) if cause else nullcontext():
        check_labels(TablePlan(**roles), card)
