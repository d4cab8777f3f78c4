"""`run` with the user's step and measure, over the simulator's sockets."""

import json

import pytest
from torch.utils.data import DataLoader

import panmesh
from panmesh import PanmeshWarning, UserError, load_model
from peer.base.sources import UNMEASURED
from peer.errors import StateError
from peer.joining.agreement.requests import digest_of
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.run_directory import REPLICA, START
from peer.storage.start import Start
from peer.views.report.page import site_report
from tests.own_code.opaque import devices
from tests.own_code.opaque.devices import CODE, HERE, counting, named
from tests.own_code.opaque.programs import federation, hits, last_scores, network, plan_for, site
from tests.support.hosted import run

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

OBJECTS = {"model": network, "train": counting, "evaluate": named}


def test_live_peers_equal_the_reference_in_every_bit():
    sites = [site(i, shift=i % 2, validates=True) for i in range(4)]
    population = federation(sites, train=counting, evaluate=named, rounds=4)
    scores = last_scores(population)
    results = run(population.plan, data=sites, **OBJECTS)
    assert [own.model.tolist() for own in results] == [own.tolist() for own in population.exported]
    assert [own.scores.named for own in results] == [own.named for own in scores]
    assert [own.scores.verdict for own in results] == [own.verdict for own in scores]


def test_a_restart_keeps_the_optimiser_and_the_attributes(tmp_path):
    def learn(name, rounds, **code):
        plan = plan_for(2, "random", rounds=rounds)
        return run(plan, state=tmp_path / name, **code)

    code = {"data": f"{HERE}:loaders({{index}})", **CODE}
    learn("twice", 2, **code)
    again = learn("twice", 4)  # the state remembers the data and all code
    once = learn("once", 4, **code)
    assert [own.model.tolist() for own in again] == [own.model.tolist() for own in once]
    assert again[0].scores.named == once[0].scores.named
    assert again[0].scores.named["rounds"] == 4
    assert again[0].scores.verdict.measured_by == "evaluate"


class Unread(DataLoader):
    """Its batches are all that anybody may get of it."""

    def __init__(self, loader):
        super().__init__([None] * len(loader.dataset))
        self.batches = [*loader]

    def __iter__(self):
        return iter(self.batches)


@pytest.mark.parametrize(
    "keys", [{"method": "cfl"}, {"method": "fedavg"}, {"share": "sums"}], ids=str
)
def test_it_learns_under_a_coordinator_and_from_sums(keys):
    assert panmesh.run  # asking for it offers the coordinator
    results = run(
        {"n": 3, "rounds": 3, **keys},
        data=lambda index: tuple(map(Unread, site(index))),
        **OBJECTS,
        metric="hits",
        direction="max",
    )
    assert all(own.score > 0.7 for own in results)
    assert len({own.model.tobytes() for own in results}) == 1


def test_a_large_module_gets_no_verdict_unless_the_plan_asks(monkeypatch):
    monkeypatch.setattr("peer.learning.from_samples.TRAINED_TWICE", 100)
    result = run(plan_for(2, "random", rounds=1), data=f"{HERE}:loaders", **OBJECTS)[0]
    assert result.scores.verdict is None


def test_the_sites_of_a_dict_may_be_lists_of_batches():
    data = {name: tuple([*own] for own in site(i)) for i, name in enumerate(["north", "south"])}
    results = run({"rounds": 2}, data=data, **OBJECTS, metric="hits", direction="max")
    assert [own.site for own in results] == ["north", "south"]
    assert results[0].score == float(hits(load_model(results[0].state).network(), data["north"][1]))


def test_evaluate_can_be_added_to_a_state_and_taken_away(tmp_path):
    def learn(rounds, **code):
        plan = plan_for(2, rounds=2, until=rounds, renew=2, task={})
        given = {"data": f"{HERE}:loaders({{index}})", **CODE, "evaluate": None}
        return run(plan, state=tmp_path, **given | code)

    state = learn(2)[0].state
    rows = site(0)[1].dataset.tensors[0].numpy()
    predicted = load_model(state).predict(rows).tolist()
    learn(2, evaluate=f"{HERE}:accuracy")  # no round is left, so the model stays what it was
    assert load_model(state).predict(rows).tolist() == predicted

    result = learn(4, evaluate=f"{HERE}:accuracy")[0]
    module = load_model(state).network()
    assert module.rounds == 4
    assert result.score == float(hits(module, site(0)[1]))
    assert result.scores.verdict.measured_by == "evaluate"
    with pytest.warns(PanmeshWarning, match="only your own code has called this state's module"):
        assert learn(6)[0].scores.verdict.measured_by == "nothing"
    with pytest.raises(StateError, match="give `train` and `evaluate`, or another `state`"):
        learn(8, train=None)


def test_a_federation_starts_from_an_export(tmp_path):
    first = run(plan_for(2, "random", rounds=2), data=site, **OBJECTS)[0]
    first.export(tmp_path / "first.safetensors")
    content = Start.of(tmp_path / "first.safetensors").content()
    for index in range(2):
        (state := tmp_path / f"{REPLICA}{index}").mkdir()
        (state / START).write_bytes(content)

    plan = plan_for(2, "random", rounds=1, start=digest_of(content))
    idle = OBJECTS | {"train": lambda module, batches, t: None}
    assert run(plan, state=tmp_path, data=site, **idle)[0].model.tolist() == first.model.tolist()


def test_a_missing_loss_is_none_in_every_row():
    rows = []
    code = OBJECTS | {"evaluate": devices.accuracy}
    plan = {"n": 2, "rounds": 1}
    run(plan, data=site, **code, on_round=lambda _, row: rows.append(row))
    assert [(row.loss, row.accuracy > 0.5) for row in rows] == [(None, True)] * 2


def test_evaluate_decides_where_panmesh_trains():
    result = run(plan_for(2, rounds=2), data=site, model=network, evaluate=hits)[0]
    assert result.score == float(hits(load_model(result.state).network(), site(0)[1]))
    assert result.scores.verdict.measured_by == "evaluate"


def test_without_any_measure_it_learns_and_reports():
    code = OBJECTS | {"evaluate": UNMEASURED}
    result = run(plan_for(2, rounds=2, task={}), data=site, **code)[0]
    assert result.score is None
    assert newest_checkpoint(result.state).t == 2
    assert "That cannot be told" in site_report(result.state)


def test_the_report_has_the_numbers_of_evaluate():
    result = run(plan_for(2, rounds=2), data=site, **OBJECTS)[0]
    page = site_report(result.state)
    assert f"<b>hits {result.score:.4f}</b>. This number decides, and higher is better" in page
    assert "Its other numbers: rounds 2" in page
    assert json.loads((result.state / "model.json").read_text())["is_opaque"]


@pytest.mark.parametrize(
    ("plan", "arguments", "said"),
    [
        ({}, {}, "evaluate returns .*by metric='NAME' and direction='max', or in the plan's"),
        ({}, {"metric": "hits"}, "add direction='max' or direction='min'"),
        ({"task": {"metric": "hits"}}, {}, "nothing says whether more hits is better"),
        ({}, {"data": site(0), "dealt": True}, "cannot divide what only your code reads"),
        ({}, {"data": "mine.npz"}, "data can be no file"),
        ({}, {"share": "sums"}, "this device shares only sums"),
        ({"privacy": {"noise": 1.0}, "method": "random"}, {}, "acts inside panmesh's training"),
    ],
)
def test_what_cannot_be_done_is_refused(plan, arguments, said):
    with pytest.raises(UserError, match=said):
        run({"n": 2, "rounds": 1, **plan}, **{"data": site, **OBJECTS, **arguments})
