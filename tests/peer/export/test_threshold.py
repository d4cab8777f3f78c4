"""A site's threshold holds wherever the model is asked."""

import pickle

import numpy as np
import pytest

from panmesh import load_model
from peer.errors import UserError
from tests.peer.export.asking import ask, peer, served
from tests.peer.export.kinds import COLUMNS, table
from tests.peer.export.test_every_way import dicts

ROWS = table(50, 200)[COLUMNS]


def labels_at(model, threshold):
    return np.where(model.scores(ROWS)[:, 1] >= threshold, "top", "low").tolist()


@pytest.mark.parametrize("flags", ["", "--common"])
def test_an_export_stores_it_for_every_way_of_asking(flags, source, tmp_path):
    file = tmp_path / "model.safetensors"
    ROWS.to_csv(new := tmp_path / "new.csv", index=False)
    said = peer(f"export --state {source('sums-classes')} --out {file} --threshold 0.1 {flags}")
    assert "the answer is 'top' where its probability is at least 0.1" in said
    model = load_model(file)
    expected = labels_at(model, 0.1)
    assert labels_at(model, 0.5) != expected != labels_at(model, 0.9)
    assert model.labels(model.predict(ROWS)) == expected
    assert pickle.loads(pickle.dumps(model.estimator())).predict(ROWS).tolist() == expected
    assert peer(f"predict {new} --state {file}").split() == expected
    assert peer(f"predict {new} --state {file} --threshold 0.9").split() == labels_at(model, 0.9)
    with served(file) as port:
        assert [own["prediction"] for own in ask(port, dicts(ROWS))[1]["predictions"]] == expected
        described = ask(port, "", "GET /")[1]
    assert (described["threshold"], described["classes"]) == (0.1, ["low", "top"])


def test_it_counts_from_its_own_value_on_and_changes_no_probability(source):
    plain = load_model(source("fedavg-classes"))
    scores = plain.scores(ROWS)
    chosen = load_model(source("fedavg-classes"), threshold=scores[0, 1])
    assert chosen.predict(ROWS)[0] == 1
    assert chosen.with_threshold(np.nextafter(scores[0, 1], 1)).predict(ROWS)[0] == 0
    np.testing.assert_array_equal(chosen.scores(ROWS), scores)
    assert plain.with_threshold(0.1).card.threshold == 0.1
    assert plain.card.threshold is None


@pytest.mark.parametrize("threshold", [0, 1, -0.2, 20, float("nan"), True, "0.2"])
def test_what_is_no_probability_is_refused(threshold, source):
    with pytest.raises(UserError, match="is no probability between 0 and 1"):
        load_model(source("fedavg-classes"), threshold=threshold)


@pytest.mark.parametrize("command", ["predict new.csv", "export --out m.safetensors", "serve"])
@pytest.mark.parametrize(
    "case",
    [
        ("fedavg-classes", 20, "no probability"),
        ("local-numbers", 0.2, "has the task 'regression'"),
        ("sklearn-several", 0.2, "this model has 3"),
    ],
)
def test_the_commands_refuse_it(command, case, source, tmp_path, monkeypatch):
    kind, value, cause = case
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match=cause):
        peer(f"{command} --state {source(kind)} --threshold {value}")
    assert not [*tmp_path.iterdir()]
