"""`bootstrap change` writes the next generation of a plan, and keeps the rest of its file."""

import pandas as pd
import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app
from bootstrap.tickets.changed_plan import Change, edited, next_text
from bootstrap.tickets.directory import FederationDirectory
from bootstrap.tickets.first_plan import Wishes, plan_text
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.tables.data import TablePlan

ILL = TablePlan(label="diagnosis", positive=("ill",), omit=("id",))
FIRST = "# agreed on Monday\n" + plan_text(Wishes("clinics", ILL, "classification", metric="auc"))


def changed(text=FIRST, **change):
    return next_text(text, Plan.from_toml(text), Change(**change))


def test_a_change_without_options_only_raises_the_generation():
    text = changed()
    assert Plan.from_toml(text) == Plan.from_toml(FIRST).model_copy(update={"generation": 2})
    assert [line for line in text.splitlines() if line.strip() and line not in FIRST] == [
        "generation = 2"
    ]


def test_two_changes_before_the_node_has_seen_one_are_one_generation():
    served = Plan.from_toml(FIRST)
    assert Plan.from_toml(next_text(changed(), served, Change())).generation == 2
    assert Plan.from_toml(changed(changed())).generation == 3


def test_a_new_label_forgets_what_belonged_to_the_old_one():
    plan = Plan.from_toml(changed(roles=TablePlan(label="days")))
    assert (plan.table.label, plan.table.positive) == ("days", ())
    assert plan.table.omit == ("id", "diagnosis")
    assert (plan.task.infer, plan.task.metric) == (True, None)
    plan = Plan.from_toml(changed(roles=TablePlan(label="days"), task="regression", metric="mae"))
    assert (plan.task.infer, plan.task.kind, plan.task.metric) == (False, "regression", "mae")


def test_a_label_that_was_omitted_is_used_again():
    other = changed(roles=TablePlan(label="days", omit=("id", "diagnosis")))
    plan = Plan.from_toml(changed(other, roles=TablePlan(label="Diagnosis")))
    assert (plan.table.label, plan.table.omit) == ("Diagnosis", ("id", "days"))


def test_a_new_model_keeps_the_task():
    plan = Plan.from_toml(changed(model="linear"))
    assert (plan.model, plan.table, plan.task.metric) == ("linear", ILL, "auc")


def test_noise_takes_its_columns_from_an_example(tmp_path):
    with pytest.raises(UserError, match="must come from the plan"):
        changed(epsilon=4)
    ages = [30 + 7 * row % 23 for row in range(40)]
    table = pd.DataFrame({"id": range(40), "age": ages, "diagnosis": ["ill", "well"] * 20})
    table.to_csv(example := tmp_path / "example.csv", index=False)
    private = changed(epsilon=4, example=example)
    table.assign(troponin=table["age"] % 7 / 10).to_csv(example, index=False)
    before, after = map(Plan.from_toml, (private, changed(private, epsilon=8, example=example)))
    assert [column.name for column in before.encoding.columns] == ["age"]
    assert [column.name for column in after.encoding.columns] == ["age", "troponin"]
    assert (before.budget, after.budget, after.generation) == (4, 8, 3)
    assert not before.final.groups


@pytest.mark.parametrize("wishes", [{}, {"share": "sums"}, {"epsilon": 4}])
def test_the_first_plan_finds_groups_unless_it_has_epsilon(wishes):
    plan = Plan.from_toml(plan_text(Wishes("clinics", ILL, **wishes)))
    assert plan.final.groups == plan.finds_groups == ("epsilon" not in wishes)


def test_only_the_operator_turns_groups_on_and_is_told_what_they_reveal(tmp_path, monkeypatch):
    def run(*words):
        output = CliRunner().invoke(app, [*words, str(tmp_path)], catch_exceptions=False).output
        return " ".join(output.split())

    assert "who is in which group" in run("init", "--listen", "127.0.0.1:7700")
    older = edited(FIRST, {"final.groups": None})
    monkeypatch.setattr(FederationDirectory, "served", lambda _: Plan.from_toml(older))
    file = tmp_path / "plan.toml"
    for text, finds_groups in ((older, False), (FIRST, True)):
        file.write_text(text)
        assert ("who is in which group" in run("change", "--state")) == finds_groups
        assert Plan.load(file).finds_groups == finds_groups
