"""A step without `evaluate` gets the site's own loader, and scores are of that loader's batches."""

import networkx as nx
import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as td

import panmesh
from panmesh import PanmeshWarning, Plan, UserError
from peer.base.sources import Sources
from peer.learning.blend.weighing.weights import Advice
from peer.learning.build import prepare
from tests.own_code.made_up import SITES, Calls, clouds, federated, loaders, network, reported

pytestmark = pytest.mark.ci

GOT = []
"""What each call of `step` has got: its loader, and the batches of one pass."""


@pytest.fixture(autouse=True)
def nothing_got():
    GOT.clear()


def step(module, loader, t):
    optimiser = torch.optim.Adam(module.parameters(), 0.05)
    batches = []
    for x, y in loader:
        optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        optimiser.step()
        batches.append(x)
    GOT.append((loader, batches))


def learner_of(data, module=None, train=step, **keys):
    usual = {"n": 2, "rounds": 4, "data": "own", "model": "custom", "training": {"epochs": 1}}
    plan = Plan(**usual | {"method": "panm-grad"} | keys)
    sources = Sources(data, module or network(6, 3), step=train)
    return prepare(plan, 0, sources=sources)[0]


def trained(learner, rounds=4):
    model = learner.initial()
    for t in range(1, rounds + 1):
        model = learner.fit(model, t)
    return model


def keys_of(batches):
    return [float(x.sum()) for batch in batches for x in batch]


def plain(count, **how):
    return td.DataLoader(td.TensorDataset(*clouds(count)), **{"batch_size": 8} | how)


class Centred(td.DataLoader):
    def __iter__(self):
        return ((x - 500, y) for x, y in super().__iter__())


class Slices:
    def __init__(self, count):
        self.x, self.y = clouds(count)

    def __iter__(self):
        return zip(self.x.split(8), self.y.split(8), strict=True)


class FetchesSamples(td.TensorDataset):
    def __getitems__(self, numbers):
        return [(self[number][0] - 500, self[number][1]) for number in numbers]


class FetchesBatches(td.TensorDataset):
    def __getitems__(self, numbers):
        return self[numbers][0] - 500, self[numbers][1]


class OpenedByWorker(td.TensorDataset):
    def __getitem__(self, number):
        return self.opened[0][number], self.opened[1][number]


def open_in_worker(_number):
    dataset = td.get_worker_info().dataset
    dataset.opened = dataset.tensors


def shifted(count):
    x, y = clouds(count)
    return x + 500, y


KINDS = {
    "plain": lambda count: plain(count, shuffle=True),
    "subclass": lambda count: Centred(td.TensorDataset(*shifted(count)), 8, shuffle=True),
    "list": lambda count: [*plain(count)],
    "iterable": Slices,
    "unbatched": lambda count: td.DataLoader([*plain(count)], batch_size=None),
    "batch sampler": lambda count: td.DataLoader(
        td.TensorDataset(*clouds(count)), batch_sampler=np.arange(count).reshape(-1, 8).tolist()
    ),
    "getitems": lambda count: td.DataLoader(FetchesSamples(*shifted(count)), 8),
    "fetched batches": lambda count: td.DataLoader(
        FetchesBatches(*shifted(count)), 8, collate_fn=lambda batch: batch
    ),
}


def accuracy(module, loader):
    return float(torch.cat([module(x).argmax(1) == y for x, y in loader]).float().mean())


@pytest.mark.parametrize("kind", KINDS)
def test_a_step_gets_the_loader_itself_for_one_pass_a_round(kind, caplog):
    train, test = KINDS[kind](48), KINDS[kind](24)
    learner = learner_of((train, test), method="auto", tailored=True)
    assert "give (train, validation, test)" in caplog.text
    GOT.clear()
    federated_model = trained(learner)
    # The federated network and the one alone. A third does without some samples.
    assert [len(keys_of(batches)) for loader, batches in GOT if loader is train] == [48] * 2 * 4
    others = [{*keys_of(batches)} for loader, batches in GOT if loader is not train]
    assert len(others) == 4
    assert len(set().union(*others)) <= 48 - 48 // 5
    assert not learner.validates
    final = learner.conclude(federated_model, Advice())
    assert np.array_equal(final, federated_model)
    score = learner.evaluate(final).accuracy
    assert score == pytest.approx(accuracy(learner.whole.module(final), test))
    assert score > 0.9


@pytest.mark.parametrize("kind", KINDS)
def test_panmeshs_own_step_trains_and_scores_on_the_loaders_batches(kind):
    test = KINDS[kind](24)
    learner = learner_of((KINDS[kind](48), test), train=None, training={"batch": 8})
    model = trained(learner)
    assert learner.evaluate(model).accuracy == pytest.approx(accuracy(learner.module(model), test))
    assert learner.evaluate(model).accuracy > 0.9


@pytest.mark.parametrize("kind", ["subclass", "iterable"])
def test_a_built_in_model_gets_the_loaders_batches(kind):
    plan = Plan(n=2, data="own", model="mlp", training={"batch": 8})
    learner = prepare(plan, 0, sources=Sources((KINDS[kind](48), plain(24))))[0]
    assert learner.evaluate(trained(learner)).accuracy > 0.9


def test_evaluate_gets_the_validation_loader_where_panmeshs_step_trains():
    def evaluate(module, loader):
        evaluated.append(loader)
        return accuracy(module, loader)

    evaluated = []
    sites = {name: tuple(KINDS["subclass"](24) for _ in range(3)) for name in SITES}
    federated(sites, network(6, 3), "auto", rounds=2, evaluate=evaluate, direction="max")
    assert all(site[side] in evaluated for site in sites.values() for side in (1, 2))


def test_a_subclass_that_changes_no_batch_learns_the_same_bits():
    class Passing(td.DataLoader):
        def __iter__(self):
            yield from super().__iter__()

    data = td.TensorDataset(*clouds(50))
    module = network(6, 3)
    first, second = (
        trained(learner_of(kind(data, 8, shuffle=True), module, None))
        for kind in (td.DataLoader, Passing)
    )
    assert np.array_equal(first, second)


@pytest.mark.parametrize("call", ["sites", "run", "topology"])
@pytest.mark.parametrize("sides", [2, 3])
def test_every_call_can_give_a_step_the_loader_itself(call, sides, tmp_path):
    sites = {name: tuple(plain(24) for _ in range(sides)) for name in SITES}
    code = {"model": network(6, 3), "train": step}
    keys = {"rounds": 2, "method": "auto", "training": {"epochs": 1}}
    if call == "sites":
        federated(sites, methods="auto", rounds=2, **code)
    elif call == "topology":
        panmesh.simulate_topology(
            nx.path_graph(SITES), keys, data=sites, out=tmp_path / "o", **code
        )
    else:
        panmesh.run(keys, data=sites, state=tmp_path, **code)
    whole = [loader for loader, batches in GOT if sides == 3 or len({*keys_of(batches)}) == 24]
    assert {*map(id, whole)} == {id(site[0]) for site in sites.values()}


@pytest.mark.parametrize("train", [step, None], ids=["own step", "panmesh's step"])
@pytest.mark.parametrize("gate", [None, True])
def test_a_validation_loader_chooses_and_is_never_trained_on(train, gate):
    def recording(net, x):
        seen[net.training].update(keys_of([x]))
        return net(x)

    seen = {True: set(), False: set()}
    site = plain(48), plain(16), plain(24)
    keys = {"method": "auto", "tailored": True, "defence": {"gate": gate}}
    learner = learner_of(site, Calls(recording, network(6, 3)), train, **keys)
    model = learner.conclude(trained(learner), Advice())
    assert (learner.samples, learner.progress.summary.rows, learner.validates) == (48, 16, True)
    assert seen[True] == {*keys_of(x for x, _ in site[0])}
    seen[False].clear()
    learner.held_losses([model])
    assert seen[False] == {*keys_of(x for x, _ in site[1])}


def test_each_site_validates_a_regression_on_its_own_loader():
    def loader(count):
        x = torch.randn(count, 6)
        return td.DataLoader(td.TensorDataset(x, 500 + 80 * x[:, :1]), 8)

    sites = {name: (loader(48), loader(16 + 8 * at), loader(24)) for at, name in enumerate(SITES)}
    result = federated(sites, network(6, 1), "auto")
    assert {row["train"] for row in result.scores} == {48}
    assert reported(result, "rmse") < 30


def test_loaders_that_cannot_be_used_are_refused():
    train, test = plain(16), plain(16)
    with pytest.raises(UserError, match="also trains or tests"):
        learner_of((train, test, test))
    with pytest.raises(UserError, match="gives only one pass"):
        learner_of(((batch for batch in train), test))
    time_first = [(x.flatten(1).T, y) for x, y in train]
    with pytest.raises(UserError, match="cannot be divided into samples"):
        learner_of(
            (time_first, time_first[:1]), Calls(lambda net, x: net(x.t()), network(6, 3)), None
        )


@pytest.mark.parametrize(("training", "count"), [({"steps": 5}, 5), ({"epochs": 2}, 6)])
def test_steps_and_epochs_of_a_plan_keep_their_meaning(training, count):
    train = plain(24)
    trained(learner_of((train, plain(8)), training=training), 2)
    (loader, first), (_, second) = GOT[-2:]
    assert len(loader) == len(first) == count
    assert loader.dataset is train.dataset and loader.sampler is train.sampler
    assert keys_of(first + second) == keys_of([x for _ in range(6) for x, _ in train][: 2 * count])


def test_a_single_loader_is_copied_without_its_test_samples():
    class Negatives(td.TensorDataset):
        def draw_negatives(self):
            self.draws = getattr(self, "draws", 0) + 1

    class Mine(td.DataLoader):
        pass

    data = Negatives(*clouds(50))
    learner = learner_of(Mine(data, 8, shuffle=True))
    trained(learner, 1)
    loader, batches = GOT[-1]
    assert (type(loader), loader.batch_size, loader.num_workers) == (Mine, 8, 0)
    assert len(loader.dataset) == len(loader.sampler) == learner.samples < 50
    assert sorted(keys_of(batches)) == sorted(keys_of([[x for x, _ in loader.dataset]]))
    loader.dataset.draw_negatives()
    assert data.draws == 1
    with pytest.raises(AttributeError, match="has test samples"):
        loader.dataset.tensors  # noqa: B018


@pytest.mark.parametrize("kind", ["unbatched", "list", "iterable"])
def test_whole_batches_of_a_single_loader_are_held_out(kind):
    given = KINDS[kind](80)
    trained(learner_of(lambda: given, method="auto", tailored=True), 1)
    whole = [keys_of([x]) for x, _ in given]
    for _, batches in GOT[-2:]:
        assert len(batches) == 8
        assert all(keys_of([x]) in whole for x in batches)


def test_gaps_in_the_batches_of_a_batch_sampler_are_named(caplog):
    trained(learner := learner_of(KINDS["batch sampler"](80)), 1)
    assert len(keys_of(GOT[-1][1])) == learner.samples < 80
    assert "gets batches with gaps" in caplog.text


def test_arrays_and_datasets_come_as_a_dataloader():
    for data in (clouds(50), td.TensorDataset(*clouds(50))):
        trained(learner := learner_of(data), 1)
        assert isinstance(GOT[-1][0], td.DataLoader)
        assert len(GOT[-1][0].dataset) == learner.samples < 50


def test_the_answers_of_one_query_are_scored_together():
    def among_others(net, x):
        return net(x - x.mean(0))

    def queries(count):
        batches = [(x + 9 * torch.randn(2, 3), y) for x, y in plain(count)]
        return td.DataLoader(batches, batch_size=None)

    test = queries(48)
    learner = learner_of((queries(48), test), Calls(among_others, network(6, 3)))
    model = trained(learner)
    assert learner.evaluate(model).accuracy == pytest.approx(accuracy(learner.module(model), test))
    assert learner.train_losses([model], 1)[0] < 0.3


def test_classes_that_are_numbered_anew_reach_the_step_so():
    def site(*names):
        data = td.TensorDataset(*clouds(24, 2))
        data.classes = names
        return td.DataLoader(data, 8), td.DataLoader(data, 8)

    with pytest.warns(PanmeshWarning, match="classes have other numbers"):
        result = federated({"a": site("b", "c"), "b": site("a", "b")}, network(6, 3), train=step)
    assert reported(result, method="local") == 1


@pytest.mark.ci
def test_worker_init_fn_runs_where_the_dataset_needs_it_and_is_named_otherwise(caplog):
    how = {"batch_size": 8, "num_workers": 1, "worker_init_fn": open_in_worker}
    learner = learner_of((td.DataLoader(OpenedByWorker(*clouds(48)), **how), plain(24)))
    assert learner.evaluate(trained(learner, 2)).accuracy > 0.9
    assert "worker_init_fn" not in caplog.text
    learner_of((plain(24, **how), plain(24)))
    assert "worker_init_fn runs only in a step of your own" in caplog.text


def test_collate_fn_gets_only_samples_of_the_dataset():
    def collate(samples):
        lengths.update(len(x) for x, _ in samples)
        return pad_sequence([x for x, _ in samples], True), torch.tensor([y for _, y in samples])

    lengths = set()
    (train, test), _ = loaders(lambda count: [*zip(*clouds(count), strict=True)]).values()
    site = tuple(td.DataLoader(own.dataset, 8, collate_fn=collate) for own in (train, test))
    learner_of(site, nn.Sequential(nn.AdaptiveAvgPool2d((2, 3)), network(6, 3)), None)
    assert lengths == {2}
