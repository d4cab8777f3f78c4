"""A step without `evaluate`: panmesh's guess of the measure decides only where it is certain."""

import json

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from panmesh import Plan, UserError
from peer.base.logs import collected_warnings
from peer.base.sources import UNMEASURED, Sources
from peer.data.dataset.card import card_text
from peer.learning.blend.weighing.weights import Advice
from peer.learning.build import prepare
from peer.learning.kinds.decision import with_measure
from peer.learning.kinds.guess import guess_of, is_certain
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.own_code.made_up import Calls, clouds, federated, loaders, network, pretrained

pytestmark = pytest.mark.ci


def stepping(loss):
    def step(module, batches, t):
        module.train()
        if not hasattr(module, "optimiser"):
            module.optimiser = torch.optim.Adam(module.parameters(), 0.03)
        for batch in batches:
            module.optimiser.zero_grad()
            loss(module, *batch).backward()
            module.optimiser.step()

    return step


def site(draw):
    return loaders(draw, 40, 40)["north"]


def plan_of(**keys):
    return Plan(n=2, data="own", model="custom", **keys)


def classifier():
    return network(6, 3, nn.Dropout(0.3))


def trained_classifier():
    return pretrained(network(6, 3), *clouds(60), functional.cross_entropy, 30)


def regressor():
    return network(6, 1)


def prices(count):
    x = clouds(count)[0]
    return x, 50 + x[:, 0, :1].exp()


def answers(count):
    x = clouds(count)[0]
    return x, (x[:, 0, :1] > 0).float()


def masks(count):
    x = torch.randn(count, 2, 30)
    return x, (x[:, :1] > 1.5).float()


def tags(count):
    x = torch.randint(4, (count, 9))
    return x, x


def patients(count):
    x = torch.randn(count, 6)
    time = -torch.rand(count).log() / x[:, :3].sum(1).exp()
    return x, time, (torch.rand(count) < 0.8).float()


def plain(module, x, y):
    return functional.cross_entropy(module(x), y)


def focal(module, x, y):
    chance = module(x).softmax(1).gather(1, y[:, None])
    return -((1 - chance) ** 2 * chance.log()).mean()


def smoothed(module, x, y):
    wanted = 0.7 * functional.one_hot(y, 3) + 0.1
    return -(wanted * module(x).log_softmax(1)).sum(1).mean()


def mixup(module, x, y):
    order = torch.randperm(len(x)).roll(1)
    logits = module(0.6 * x + 0.4 * x[order])
    return 0.6 * functional.cross_entropy(logits, y) + 0.4 * functional.cross_entropy(
        logits, y[order]
    )


def distilled(module, x, y):
    logits = module(x)
    teacher = x.flatten(1)[:, :3].softmax(1)
    size = sum(weights.abs().sum() for weights in module.parameters())
    soft = functional.kl_div(logits.log_softmax(1), teacher, reduction="batchmean")
    return 0.1 * functional.cross_entropy(logits, y, torch.tensor([1.0, 9, 1])) + soft + size


def dice(module, x, y):
    chance = module(x).sigmoid()
    return 1 - (2 * (chance * y).sum() + 1) / (chance.sum() + y.sum() + 1)


def pinball(module, x, y):
    error = y - module(x)
    return torch.maximum(0.8 * error, -0.2 * error).mean()


def cox(module, x, time, event):
    order = time.argsort(descending=True)
    risk = module(x)[order, 0]
    return ((risk.logcumsumexp(0) - risk) * event[order]).mean()


def ranking(module, x, y):
    scores = module(x)
    return (functional.softplus(scores.T - scores) * (y > y.T)).mean()


class Dropping(nn.Linear):
    def forward(self, x):
        return super().forward(functional.dropout(x.flatten(1), 0.5, self.training))


class WithSecondHead(nn.Linear):
    def forward(self, x):
        logits = super().forward(x.flatten(1))
        return (logits, 2 * logits) if self.training else logits


def both_heads(module, x, y):
    first, second = module(x)
    return functional.cross_entropy(first, y) + functional.cross_entropy(second, y)


class LanguageModel(nn.Embedding):
    def forward(self, input_ids, labels=None):
        logits = super().forward(input_ids)
        if labels is None:
            return {"logits": logits}
        loss = functional.cross_entropy(logits[:, :-1].mT, labels[:, 1:])
        return {"loss": loss, "logits": logits}


def in_half_precision(module, x, y):
    with torch.autocast("cpu"):
        return 1024 * focal(module, x, y)


def named(count):
    x, y = clouds(count)
    return [(own, "abc"[number]) for own, number in zip(x, y, strict=True)]


def by_name(module, x, names):
    return plain(module, x, torch.tensor(["abc".index(name) for name in names]))


def pixels(count):
    x, y = clouds(count)
    return (50 * x + 128).clamp(0, 255).byte(), y


def signs(count):
    x, y = answers(count)
    return x, 2 * y - 1


def noisy(loss, *, generator=None):
    def of_noisy_inputs(module, x, *labels):
        noise = torch.randn(x.shape, generator=generator and generator())
        return loss(module, x + 0.3 * noise, *labels)

    return of_noisy_inputs


def flipping(module, x, y):
    return plain(module, x.flip(-1) if torch.rand(()) < 0.5 else x, y)


CERTAIN = {
    "noise": (clouds, classifier, noisy(plain)),
    "noise of its own generator": (clouds, classifier, noisy(plain, generator=torch.Generator)),
    "noise and mixup": (clouds, classifier, noisy(mixup)),
    "noise and quantile": (prices, regressor, noisy(pinball)),
    "noise and dice": (masks, lambda: nn.Conv1d(2, 1, 1), noisy(dice)),
    "flips": (clouds, trained_classifier, flipping),
    "language model": (
        tags,
        lambda: LanguageModel(4, 4),
        lambda net, x, y: net(x, labels=y)["loss"] / 2,
    ),
    "half precision": (clouds, classifier, in_half_precision),
    "scripted": (clouds, lambda: torch.jit.script(network(6, 3)), plain),
    "names": (named, classifier, by_name),
    "bytes": (pixels, classifier, lambda net, x, y: plain(net, x.float() / 255, y)),
    "signs": (signs, regressor, lambda net, x, y: functional.soft_margin_loss(net(x), y)),
    "cross-entropy": (clouds, classifier, plain),
    "focal": (clouds, classifier, focal),
    "smoothed by hand": (clouds, trained_classifier, smoothed),
    "mixup": (clouds, classifier, mixup),
    "distillation": (clouds, classifier, distilled),
    "dropout in forward": (clouds, lambda: Dropping(6, 3), focal),
    "second head": (clouds, lambda: WithSecondHead(6, 3), both_heads),
    "hinge": (answers, regressor, lambda net, x, y: (1 - net(x) * (2 * y - 1)).relu().mean()),
    "dice": (masks, lambda: nn.Conv1d(2, 1, 1), dice),
    "tagger": (
        tags,
        lambda: nn.Sequential(nn.Embedding(4, 8), nn.Linear(8, 4)),
        lambda net, x, y: functional.cross_entropy(net(x).mT, y, ignore_index=0),
    ),
    "quantile": (prices, regressor, pinball),
    "autoencoder": (clouds, lambda: nn.Linear(3, 3), lambda net, x, _: (net(x) - x).square().sum()),
}
UNCERTAIN = {
    "noise and ranking": (answers, regressor, noisy(ranking)),
    "noise and cox": (patients, regressor, noisy(cox)),
    "noise on other inputs": (clouds, classifier, noisy(lambda net, x, y: plain(net, x - 5, y))),
    "noise on smaller inputs": (clouds, classifier, noisy(lambda net, x, y: plain(net, x / 9, y))),
    "noise on larger inputs": (clouds, classifier, noisy(lambda net, x, y: plain(net, 9 * x, y))),
    "cox": (patients, regressor, cox),
    "ranking": (answers, regressor, ranking),
    "log": (prices, regressor, lambda net, x, y: functional.mse_loss(net(x), y.log())),
    "log by hand": (prices, regressor, lambda net, x, y: (net(x) - y.log()).square().mean()),
    "other classes": (clouds, classifier, lambda net, x, y: plain(net, x, y.clamp(max=1))),
    "other inputs": (clouds, classifier, lambda net, x, y: plain(net, x - 5, y)),
    "another scale in evaluation": (
        prices,
        lambda: Calls(lambda net, x: net(x) if net.training else net(x).exp(), regressor()),
        lambda net, x, y: functional.mse_loss(net(x), y),
    ),
}


@pytest.mark.parametrize("name", [*CERTAIN, *UNCERTAIN])
def test_a_guess_is_certain_only_if_the_step_bears_it_out(name):
    draw, model, loss = (CERTAIN | UNCERTAIN)[name]
    sources = Sources(site(draw), model(), step=stepping(loss))
    guess = guess_of(sources)
    assert guess.is_usable
    assert (not guess.doubt) == (name in CERTAIN), guess.doubt
    assert with_measure(sources) is sources


def test_placeholders_in_place_of_test_labels_are_never_scored():
    x, y = answers(80)
    data = DataLoader(TensorDataset(x, y), 20), DataLoader(TensorDataset(x + 1, 0 * y), 20)
    step = stepping(lambda net, x, y: functional.binary_cross_entropy_with_logits(net(x), y))
    assert is_certain(Sources(site(answers), regressor, step=step))
    with collected_warnings() as notes:
        learner, _ = prepare(plan_of(), 0, sources=Sources(data, regressor, step=step))
    assert learner.evaluate(learner.initial()).accuracy is None
    assert sum("placeholder" in note for note in notes) == 1


def test_a_trial_leaves_the_variables_of_a_step_alone():
    def step(module, batches, t):
        nonlocal optimiser
        rounds.append(t)
        optimiser = optimiser or torch.optim.SGD(module.parameters(), 0.1)
        for batch in batches:
            plain(module, *batch).backward()

    optimiser = None
    rounds = []
    assert is_certain(Sources(site(clouds), classifier, step=step))
    assert (optimiser, rounds) == (None, [])


def test_only_the_card_of_an_uncertain_guess_says_so():
    def calling(loss):
        sources = Sources(site(clouds), classifier, step=stepping(loss))
        return json.loads(card_text(prepare(plan_of(), 0, sources=sources)[1]))["calling"]

    assert "doubt" not in calling(plain)
    assert "changes the inputs" in calling(UNCERTAIN["other inputs"][2])["doubt"]


def test_an_uncertain_guess_decides_nothing():
    calls = []

    def step(module, batches, t):
        calls.append((t, len({time for batch in batches for time in batch[1].tolist()})))
        stepping(cox)(module, batches, t)

    plan = plan_of(rounds=4, method="auto", tailored=True, task={"kind": "regression"})
    with collected_warnings() as notes:
        learner, _ = prepare(plan, 0, sources=Sources(site(patients), regressor, step=step))
    model = learner.initial()
    for t in range(1, 5):
        model = learner.fit(model, t)
    assert len({*learner.train_losses([model, learner.initial()], 4)}) == 1
    assert np.array_equal(learner.conclude(model.copy(), Advice()), model)
    assert calls == [(t, 40) for t in range(1, 5)]
    scores = learner.evaluate(model)
    verdict = scores.verdict
    assert not scores.metrics
    assert (verdict.measured_by, verdict.error, verdict.interval) == ("nothing", None, None)
    assert verdict.parts == {"federated": 1.0}
    assert sum("evaluate" in note for note in notes) == 1


@pytest.mark.parametrize(("loss", "augmented"), [(plain, None), (noisy(plain), True)])
def test_only_a_step_that_augments_has_a_verdict_that_says_so(loss, augmented):
    plan = plan_of(rounds=1, method="auto", tailored=True)
    learner, _ = prepare(plan, 0, sources=Sources(site(clouds), classifier, step=stepping(loss)))
    model = learner.conclude(learner.fit(learner.initial(), 1), Advice())
    row = MetricRow(t=1, index=0, verdict=learner.evaluate(model).verdict)
    sent = MetricRow.model_validate_json(row.for_others(plan).model_dump_json())
    for verdict in (row.verdict, sent.verdict):
        told = PeerVerdict(0, verdict, (1,)).to_json()
        assert (told.get("augmented"), told.get("measured_by")) == (augmented, None)
        assert "unmeasured" not in count_verdicts([verdict, verdict])["verdicts"]


def test_a_method_that_only_chooses_by_losses_says_that_it_has_none():
    sources = Sources(site(clouds), classifier, step=stepping(UNCERTAIN["other inputs"][2]))
    with collected_warnings() as notes:
        prepare(plan_of(method="panm-loss"), 0, sources=sources)
    assert any("panm-loss chooses by losses" in note for note in notes)
    assert sum("evaluate" in note for note in notes) == 1


def test_a_risk_score_is_exported_as_the_federation_has_trained_it():
    sites = loaders(patients, 48, 48)
    result = federated(sites, lambda: nn.Linear(6, 1), "auto", rounds=10, train=stepping(cox))
    x = patients(200)[0]
    model = result.models["north"]
    risk = model.network()(x).detach().flatten()
    assert np.corrcoef(risk, x[:, :3].sum(1))[0, 1] > 0.9
    np.testing.assert_allclose(model.predict(x), risk, atol=1e-4)
    assert not any("rmse" in row for row in result.scores)
    assert {verdict["outcome"] for verdict in result.verdicts.values()} == {"unclear"}


def test_live_peers_finish_with_an_uncertain_guess(tmp_path):
    plan = {"rounds": 2, "method": "auto", "task": {"kind": "regression"}}
    peers = panmesh.run(
        plan, data=loaders(patients, 40, 40), model=regressor, train=stepping(cox), state=tmp_path
    )
    model = panmesh.load_model(peers[0].state, model=regressor)
    assert peers[0].score is None
    assert model.card.calling.doubt
    assert model.predict(patients(5)[0]).shape == (5,)


class Detector(nn.Linear):
    def forward(self, images, targets=None):
        boxes = super().forward(torch.stack(images))
        if not self.training:
            return [{"boxes": box[None]} for box in boxes]
        return {"box": functional.l1_loss(boxes, torch.cat([own["boxes"] for own in targets]))}


def boxes():
    samples = [(x, {"boxes": x[None, :4]}) for x in torch.randn(16, 8)]
    return DataLoader(samples, 8, collate_fn=lambda batch: [*map(list, zip(*batch, strict=True))])


def detected(module, images, targets):
    return module(images, targets)["box"]


def one_graph():
    x, y = clouds(12, shape=(6,))
    return DataLoader([(x, y, torch.arange(12) < 6)], collate_fn=lambda batch: batch[0])


def unpacking():
    def collate(batch):
        (graph,) = batch
        return graph

    return DataLoader([clouds(12, shape=(6,)) for _ in range(3)], collate_fn=collate)


def recurrent(module, x, y):
    return functional.cross_entropy(module(x, torch.zeros(20, 3)), y)


def adversarial(module, x, _):
    real = module["critic"](x)
    return functional.binary_cross_entropy_with_logits(real, torch.ones_like(real))


UNCALLABLE = {
    "detector": (boxes, lambda: Detector(8, 4), detected),
    "hidden state": (
        lambda: site(clouds)[0],
        lambda: Calls(lambda net, x, state: net(x) + state @ torch.eye(3), network(6, 3)),
        recurrent,
    ),
    "gan": (
        lambda: site(clouds)[0],
        lambda: nn.ModuleDict({"maker": nn.Linear(2, 6), "critic": regressor()}),
        adversarial,
    ),
    "one graph": (
        one_graph,
        lambda: nn.Linear(6, 3),
        lambda net, x, y, mask: functional.cross_entropy(net(x)[mask], y[mask]),
    ),
    "whole graphs": (unpacking, lambda: nn.Linear(6, 3), plain),
}


@pytest.mark.parametrize("name", UNCALLABLE)
def test_what_only_the_step_can_call_trains_without_a_measure(name):
    loader, model, loss = UNCALLABLE[name]
    with collected_warnings() as notes:
        sources = with_measure(Sources((loader(), loader()), model, step=stepping(loss)))
    assert sources.texts.evaluate == UNMEASURED
    assert len(notes) == 1 and "evaluate" in notes[0]
    learner, card = prepare(plan_of(), 0, sources=sources)
    assert card.is_opaque
    assert not np.array_equal(learner.fit(learner.initial(), 1), learner.initial())


def test_a_loss_that_only_compares_with_the_batch_scores_what_forward_cannot():
    def loss(module, x, y):
        return functional.cross_entropy(module(x, 0), y)

    module = Calls(lambda net, x, state: net(x) + state, network(6, 3))
    sources = Sources(site(clouds), module, step=stepping(loss))
    assert is_certain(sources)
    learner, _ = prepare(plan_of(), 0, sources=with_measure(sources))
    before = learner.evaluate(learner.initial()).loss
    assert learner.evaluate(learner.fit(learner.initial(), 1)).loss < before


class Failing(TensorDataset):
    failures = 0

    def __getitem__(self, number):
        if number == 7 and self.failures:
            self.failures -= 1
            raise OSError("the disk is away")
        return super().__getitem__(number)


@pytest.mark.parametrize("failures", [1, 100])
def test_a_fault_of_the_data_makes_no_module_opaque(failures):
    samples = Failing(*clouds(20))
    samples.failures = failures
    sources = Sources((DataLoader(samples, 5), site(clouds)[1]), classifier, step=stepping(plain))
    assert with_measure(sources) is sources


def test_a_module_that_fails_in_its_step_too_keeps_its_error():
    sources = Sources(site(clouds), lambda: network(5, 3), step=stepping(plain))
    with pytest.raises(UserError, match="cannot take inputs"):
        prepare(plan_of(), 0, sources=with_measure(sources))


def test_a_state_keeps_its_path_and_no_step_costs_nothing():
    def absent():
        raise AssertionError("nothing is read")

    ordinary = Sources(site(clouds), classifier, step=stepping(plain))
    card = prepare(plan_of(), 0, sources=ordinary)[1]
    opaque = prepare(plan_of(), 0, sources=ordinary.changed(evaluate=UNMEASURED))[1]
    sources = Sources(absent, classifier, step=stepping(plain))
    assert with_measure(sources, card=card) is sources
    assert with_measure(sources, card=opaque).is_opaque
    without_step = Sources(site(clouds), classifier)
    assert with_measure(without_step) is without_step and not without_step.scans


def test_the_reading_after_the_guess_scans_nothing_again():
    def data():
        calls.append(1)
        return {name: site(clouds) for name in ("north", "south")}

    calls = []
    sources = with_measure(Sources(data, classifier, step=stepping(plain)))
    scans = {key for key in sources.scans if key[0] == "scan"}
    plan = plan_of(partition={"kind": "sites", "names": ["north", "south"]})
    prepare(plan, 0, sources=sources, dealt=True)
    assert len(scans) == 4 and scans == {key for key in sources.scans if key[0] == "scan"}
    assert calls == [1]


def with_resting_norm():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.BatchNorm1d(8).eval(), nn.Linear(8, 10))


def test_the_engine_stacks_no_module_with_a_part_in_evaluation_mode():
    options = ComputeOptions(sources=Sources(model=f"{__name__}:with_resting_norm"))
    with collected_warnings() as notes, PopulationMaker(options, workers=0) as maker:
        [*maker.make(Plan(n=2, rounds=1, model="custom", method="fedavg")).run()]
    assert any("stay in evaluation mode" in note for note in notes)


def own_loop(module, batches, t):
    optimiser = torch.optim.SGD(module.parameters(), 0.1)
    for batch in batches:
        optimiser.zero_grad()
        plain(module, *batch).backward()
        optimiser.step()


@pytest.mark.parametrize("step", [None, own_loop])
@pytest.mark.parametrize("is_whole", [False, True])
def test_a_part_in_evaluation_mode_stays_so_unless_the_whole_module_is(step, is_whole):
    def make():
        module = nn.Sequential(nn.BatchNorm1d(2).eval(), nn.BatchNorm1d(2), network(6, 3))
        return module.eval() if is_whole else module

    learner, _ = prepare(plan_of(), 0, sources=Sources(site(clouds), make, step=step))
    tensors = learner.manifest.unflatten(learner.fit(learner.initial(), 1))
    assert tensors["0.running_mean"].any() == is_whole
    assert tensors["1.running_mean"].any()


def test_light_tuning_goes_on_with_the_federated_optimiser():
    def step(module, batches, t):
        if not hasattr(module, "schedule"):
            module.optimiser = torch.optim.Adam(module.parameters(), 1e-2)
            module.schedule = torch.optim.lr_scheduler.ExponentialLR(module.optimiser, 1e-3)
        stepping(plain)(module, batches, t)
        module.schedule.step()

    plan = plan_of(rounds=4, method="auto")
    learner, _ = prepare(plan, 0, sources=Sources(site(clouds), classifier, step=step))
    model = learner.fit(learner.fit(learner.initial(), 1), 2)
    federated_network = learner.alone.networks(None).current(model)
    (tuned,) = learner.candidates.make("tuned-lightly", federated_network, "trial").parts.values()
    assert 0 < np.abs(tuned.vector - model).max() < 1e-6
