"""A LightningModule learns in T rounds what its Trainer teaches it in T epochs."""

import copy
import importlib
import logging
import pickle
import signal
import warnings
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler
from torch.utils.data import Sampler

import panmesh
from peer.base.logs import collected_warnings
from peer.base.sources import BY_MODULE, LOGGED, Sources
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.training.own_step.kept_state import saved, state_dicts
from peer.storage.runs.rows import read_metrics
from tests.own_code.opaque.programs import hits, loader, network, plan_for, site
from tests.support.gpu import stand_in_gpu

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

ROUNDS = 5
QUIET = {
    "accelerator": "cpu",
    "logger": False,
    "enable_checkpointing": False,
    "enable_progress_bar": False,
    "enable_model_summary": False,
}


@pytest.fixture
def pl(request):
    return importlib.import_module(getattr(request, "param", "lightning.pytorch"))


def classifier(pl, **methods):
    class Classifier(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.body = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8))
            self.body[1].eval()
            self.head = network()

        def forward(self, x):
            return self.head(self.body(x))

        def training_step(self, batch, number):
            weights = torch.tensor([1.0, 2.0, 1 + self.current_epoch + self.global_step / 10])
            loss = functional.cross_entropy(self(batch[0]), batch[1], weights)
            self.log("train_loss", loss, on_epoch=True)
            return {"loss": loss, "size": len(batch[1])}

        def validation_step(self, batch, number):
            logits = self(batch[0])
            self.log("val/loss", functional.cross_entropy(logits, batch[1]))
            self.log("hits", (logits.argmax(1) == batch[1]).float().mean(), logger=False)

        def configure_optimizers(self):
            optimiser = torch.optim.Adam(self.trainer.model.parameters())
            steps = self.trainer.estimated_stepping_batches
            cycle = lr_scheduler.OneCycleLR(optimiser, 0.05, steps)
            return [optimiser], [{"scheduler": cycle, "interval": "step"}]

    return type("Classifier", (Classifier,), methods)


def on_plateau(self):
    optimiser = torch.optim.SGD(self.parameters(), 0.3, momentum=0.9)
    schedule = lr_scheduler.ReduceLROnPlateau(optimiser, factor=0.5, patience=0, threshold=0.4)
    return {"optimizer": optimiser, "lr_scheduler": schedule, "monitor": "val/loss"}


def gan(pl):
    class Gan(pl.LightningModule):
        def __init__(self):
            super().__init__()
            self.maker, self.critic = nn.Linear(2, 8), nn.Linear(8, 1)
            self.automatic_optimization = False

        def forward(self, noise):
            return self.maker(noise)

        def training_step(self, batch):
            for sign, optimiser in zip((-1, 1), self.optimizers(), strict=True):
                self.toggle_optimizer(optimiser)
                made = self(batch[0][:, 2:4].sin())
                loss = functional.softplus(sign * (self.critic(made) - self.critic(batch[0])))
                optimiser.zero_grad()
                self.manual_backward(loss.mean() / (1 + self.global_step))
                optimiser.step()
                self.untoggle_optimizer(optimiser)

        def on_train_epoch_end(self):
            self.lr_schedulers().step()

        def configure_optimizers(self):
            both = [torch.optim.Adam(own.parameters(), 0.02) for own in (self.maker, self.critic)]
            return both, [lr_scheduler.ExponentialLR(both[0], 0.5)]

    return Gan


def thawing(pl):
    class Thawing(pl.callbacks.BaseFinetuning):
        def freeze_before_training(self, module):
            self.freeze(module.body, train_bn=False)

        def finetune_function(self, module, epoch, optimiser):
            if epoch == 1:
                self.unfreeze_and_add_param_group(module.body, optimiser)

    return classifier(
        pl,
        configure_callbacks=lambda self: [Thawing()],
        configure_optimizers=lambda self: torch.optim.Adam(self.head.parameters(), 0.02),
    )


def late_layers(pl):
    def configure_model(self):
        if not hasattr(self, "last"):
            self.last = nn.Linear(3, 3)

    def forward(self, x):
        return self.scale * self.last(self.head(self.body(x)))

    return classifier(
        pl,
        configure_model=configure_model,
        setup=lambda self, stage: setattr(self, "scale", 2.0),
        on_train_start=lambda self: self.body.train(),
        forward=forward,
    )


PROGRAMS = {
    "cycle": classifier,
    "plateau": lambda pl: classifier(pl, configure_optimizers=on_plateau),
    "short epochs": lambda pl: classifier(
        pl, on_train_batch_start=lambda self, batch, number: -1 if number == 3 else None
    ),
    "early stopping": lambda pl: classifier(
        pl, configure_callbacks=lambda self: pl.callbacks.EarlyStopping("val/loss", 9, patience=3)
    ),
    "moving average": lambda pl: classifier(
        pl, configure_callbacks=lambda self: pl.callbacks.EMAWeightAveraging(decay=0.9)
    ),
    "gan": gan,
    "thawing": thawing,
    "late layers": late_layers,
}


def learner_of(model, data, train=BY_MODULE, evaluate=LOGGED, **keys):
    plan = plan_for(2, "local", rounds=ROUNDS, **keys)
    return prepare(plan, 0, sources=Sources(data, model, step=train, evaluate=evaluate))[0]


def trained(learner, rounds=range(1, ROUNDS + 1), vector=None):
    vector = learner.initial() if vector is None else vector
    for t in rounds:
        vector = learner.fit(vector, t)
    return vector


def by_trainer(pl, model, learner, *data, **options):
    """Return the vector that a Trainer makes of a learner's w_0."""
    module = model()
    module.configure_model()
    first = learner.manifest.unflatten(learner.initial())
    module.load_state_dict({name: torch.tensor(own) for name, own in first.items()}, strict=False)
    with warnings.catch_warnings(action="ignore"):
        pl.Trainer(max_epochs=ROUNDS, **QUIET, **options).fit(module, *data)
    return learner.manifest.flatten({n: own.numpy() for n, own in module.state_dict().items()})


@pytest.mark.ci("cycle", "plateau", "gan", "thawing", "late layers")
@pytest.mark.parametrize("program", PROGRAMS)
def test_rounds_equal_epochs_in_every_bit_also_after_a_restart(pl, program):
    model, data = PROGRAMS[program](pl), site(0, validates=True, size=12)
    with collected_warnings() as notes:
        first = learner_of(model, data)
        vector = trained(first, (1, 2))
        second = learner_of(model, data)
        second.restore(first.local_state())
        ends = [trained(own, range(3, ROUNDS + 1), vector) for own in (first, second)]
    expected = by_trainer(pl, model, first, *data[:2])
    np.testing.assert_array_equal(ends, [expected, expected])
    assert len(notes) == (program == "early stopping"), notes


@pytest.mark.parametrize("pl", ["lightning.pytorch", "pytorch_lightning"], indirect=True)
def test_the_users_trainer_gives_its_options_and_stays_unused(pl):
    options = {"gradient_clip_val": 0.1, "accumulate_grad_batches": 4, "precision": "bf16-mixed"}
    trainer, data = pl.Trainer(**QUIET, **options), site(0, validates=True)
    learner = learner_of(classifier(pl), data, trainer)
    expected = by_trainer(pl, classifier(pl), learner, *data[:2], **options)
    np.testing.assert_array_equal(trained(learner), expected)
    assert trainer.lightning_module is None


def test_a_sampler_is_told_the_epoch_and_a_list_is_one_loader(pl):
    class Halves(Sampler):
        epoch = 0

        def set_epoch(self, epoch):
            self.epoch = epoch

        def __len__(self):
            return 24

        def __iter__(self):
            yield from range(self.epoch % 2, 48, 2)

    def halves():
        return loader(48, 0, sampler=Halves())

    model, batches = classifier(pl), [*loader(48, 0)]
    for given, same in ((halves(), halves()), (batches, loader(48, 0))):
        learner = learner_of(model, (given, loader(9, 1)))
        np.testing.assert_array_equal(trained(learner), by_trainer(pl, model, learner, same))


def test_no_schedule_follows_the_test_loader(pl):
    model = classifier(pl, configure_optimizers=on_plateau)
    with collected_warnings() as notes:
        tests = [loader(24, 1, shift=shift) for shift in (0, 1)]
        one, other = (trained(learner_of(model, (loader(48, 0), test))) for test in tests)
    np.testing.assert_array_equal(one, other)
    assert any("ReduceLROnPlateau follows the training loss" in note for note in notes)


def test_later_rounds_go_on_until_a_schedule_ends(pl):
    for program, goes_on in (("plateau", True), ("cycle", False)):
        learner = learner_of(PROGRAMS[program](pl), site(0, validates=True))
        last = trained(learner)
        later = trained(learner, range(ROUNDS + 1, ROUNDS + 4), last)
        assert (later != last).any() == goes_on


def test_a_late_start_trains_one_epoch_under_its_rounds_number(pl):
    seen = []
    model = classifier(pl, on_train_epoch_start=lambda self: seen.append(self.current_epoch))
    trained(learner_of(model, site(0)), (3, 4))
    assert seen == [2, 3]


def test_nothing_leaks_into_the_process(pl, tmp_path, monkeypatch, capfd, caplog):
    def on_train_batch_end(self, outputs, batch, number):
        self.logger.log_metrics({"size": outputs["size"]})
        handlers.add(signal.getsignal(signal.SIGTERM))
        assert "train_loss" in self.trainer.callback_metrics
        assert pickle.loads(pickle.dumps(vars(self)["_fit"])) is None
        copy.deepcopy(self)

    def configure_callbacks(self):
        return [pl.callbacks.ModelCheckpoint(monitor="hits"), pl.callbacks.TQDMProgressBar()]

    handlers = {signal.getsignal(signal.SIGTERM)}
    monkeypatch.chdir(tmp_path)
    model = classifier(
        pl, on_train_batch_end=on_train_batch_end, configure_callbacks=configure_callbacks
    )
    with caplog.at_level(logging.INFO), warnings.catch_warnings(action="error"):
        here, there = (learner_of(model, site(0, validates=True)) for _ in "12")
        with ThreadPoolExecutor(1) as pool:
            np.testing.assert_array_equal(trained(here), pool.submit(trained, there).result())
        assert here.evaluate(here.initial()).named.keys() == {"hits", "val_loss"}
    assert len(handlers) == 1
    assert not [*tmp_path.iterdir()]
    assert capfd.readouterr().out == ""
    assert {record.name for record in caplog.records} <= {"peer"}


def test_a_step_may_make_a_trainer_itself(pl):
    def step(module, batches, t):
        with warnings.catch_warnings(action="ignore"):
            pl.Trainer(max_epochs=1, **QUIET).fit(module, batches)

    data = site(0)
    with collected_warnings() as notes:
        learner = learner_of(classifier(pl), data, step, hits)
        assert learner.evaluate(trained(learner, (1, 2, 3))).named["hits"] > 0.6
    assert not notes


@pytest.mark.parametrize(
    ("methods", "options", "words"),
    [
        ({"setup": lambda self, stage: setattr(self, "head", network())}, {}, "layers in setup"),
        ({}, {"precision": "64-true"}, "changes the type of the weights"),
        ({}, {"devices": 2}, "a site trains on one device"),
    ],
)
def test_what_cannot_be_federated_is_refused(pl, methods, options, words):
    with pytest.raises(UserError, match=words):
        trained(learner_of(classifier(pl, **methods), site(0), pl.Trainer(**QUIET, **options)))


def datamodule(pl, seed=0, *, tests=True):
    class Points(pl.LightningDataModule):
        def prepare_data(self):
            self.stages = []

        def setup(self, stage):
            self.stages.append(stage)
            self.loaders = site(seed, validates=True, size=24)

        def train_dataloader(self):
            return self.loaders[0]

        def val_dataloader(self):
            return self.loaders[1]

        def on_after_batch_transfer(self, batch, dataloader_idx):
            assert self.trainer.datamodule is self
            return -batch[0], batch[1]

    class Tested(Points):
        def test_dataloader(self):
            return self.loaders[2]

    return Tested() if tests else Points()


def test_a_datamodule_is_set_up_once_and_its_hooks_act_in_training_and_scores(pl):
    model, data = PROGRAMS["plateau"](pl), datamodule(pl)
    learner = learner_of(model, data)
    vector = trained(learner)
    score = learner.evaluate(vector).named["hits"]
    assert data.stages == ["fit", "test"]
    np.testing.assert_array_equal(vector, by_trainer(pl, model, learner, datamodule(pl)))
    turned = [(-x, y) for x, y in data.loaders[2]]
    assert score == pytest.approx(float(hits(learner.whole.module(vector), turned)))


def test_the_only_held_out_samples_of_a_datamodule_test_and_choose_nothing(pl):
    data = datamodule(pl, tests=False)
    with collected_warnings() as notes:
        learner = learner_of(classifier(pl), data)
    assert learner.loaders == (data.loaders[0], None, data.loaders[1])
    assert any("only test, and choose nothing" in note for note in notes)


def simulated(model, sites=None, **given):
    sites = sites or {name: site(seed, size=24) for seed, name in enumerate(("north", "south"))}
    return panmesh.simulate_sites(sites, model=model, **{"methods": "fedavg", "rounds": 2, **given})


def test_a_classifier_keeps_its_predictions_and_the_modes_of_its_parts(pl):
    with pytest.warns(panmesh.PanmeshWarning, match="validation_step"):
        result = simulated(thawing(pl), rounds=3)
    model = result.models["north"]
    assert model.predict(torch.zeros(2, 8)).shape == (2,)
    assert "accuracy" in result.scores[0]
    assert not simulated(classifier(pl)).models["north"].network().body[1].running_mean.any()


@pytest.mark.release
def test_validation_step_decides_for_datamodules_by_its_only_loss(pl):
    sites = {"north": datamodule(pl, 0), "south": datamodule(pl, 1)}
    result = simulated(classifier(pl), sites, methods="auto")
    assert (result.plan.task.metric, result.plan.task.direction) == ("val_loss", "min")
    assert "_fit" not in vars(result.models["north"].network())


@pytest.mark.release
def test_what_a_callback_monitors_decides_and_tells_its_direction(pl):
    def configure_callbacks(self):
        return pl.callbacks.EarlyStopping("hits", mode="max")

    model = classifier(pl, configure_callbacks=configure_callbacks)
    triples = {name: site(i, validates=True, size=48) for i, name in enumerate(("north", "south"))}
    for result in (simulated(model, triples), simulated(model, metric="hits")):
        assert (result.plan.task.metric, result.plan.task.direction) == ("hits", "max")


def test_logged_numbers_of_which_none_decides_are_listed(pl):
    model = classifier(pl, validation_step=lambda self, batch: self.log_dict({"a": 1.0, "b": 2.0}))
    with pytest.raises(UserError, match="logs a, b, and nothing says which decides"):
        simulated(model, {"north": datamodule(pl), "south": datamodule(pl)})


def test_a_gan_trains_without_a_measure_and_with_the_users(pl):
    assert simulated(gan(pl)).models["north"].network()(torch.zeros(1, 2)).shape == (1, 8)

    def size(module, batches):
        real = torch.cat([x for x, _ in batches])
        return {"loss": (module(torch.ones(2)) - real.mean(0)).norm()}

    result = simulated(gan(pl), evaluate=size, metric="loss")
    network = result.models["north"].network()
    scores = [row for row in result.scores if row["method"] == "fedavg"]
    assert scores[0]["loss"] == pytest.approx(size(network, site(0, size=24)[-1])["loss"].item())


def test_a_trainer_goes_on_from_the_optimiser_schedule_and_steps_of_a_plain_step(pl):
    def configure_optimizers(self):
        optimiser = torch.optim.Adam(self.parameters(), 0.02)
        return [optimiser], [lr_scheduler.ExponentialLR(optimiser, 0.5)]

    model, data = classifier(pl, configure_optimizers=configure_optimizers), site(0)
    first, second = (learner_of(model, data) for _ in "12")
    vector = trained(first, (1, 2))
    fit = state_dicts(first.local_state())["_fit/Fit"]
    of_plain_step = {
        "_optimisation/0/0/Adam": fit["optimisers"][0]["state"],
        "_optimisation/1/0/scheduler/ExponentialLR": fit["schedules"][0]["state"],
        "_optimisation/2/_StepCount": {"steps": 2 * len(data[0])},
    }
    second.restore(second.local_state() | saved(of_plain_step))
    np.testing.assert_array_equal(second.fit(vector, 3), first.fit(vector, 3))


def test_a_device_takes_a_datamodule_and_is_told_if_its_plan_names_no_metric(pl, tmp_path):
    plan = {"rounds": 2, "method": "random"}
    given = {"data": {"north": datamodule(pl), "south": datamodule(pl, 1)}, "model": classifier(pl)}
    with pytest.raises(UserError, match="val_loss"):
        panmesh.run(plan, state=tmp_path / "unnamed", **given)
    first, _ = panmesh.run(plan, state=tmp_path / "named", metric="hits", direction="max", **given)
    assert read_metrics(first.state)[-1].metrics.keys() == {"hits", "val_loss"}


def test_a_module_with_only_a_test_step_is_measured_by_that(pl):
    model = classifier(
        pl,
        validation_step=pl.LightningModule.validation_step,
        test_step=lambda self, batch: self.log("hits", hits(self, [batch])),
    )
    learner = learner_of(model, data := site(0))
    vector = trained(learner, (1,))
    expected = hits(learner.whole.module(vector), data[1])
    assert learner.evaluate(vector).named["hits"] == pytest.approx(float(expected))


def test_weight_averaging_gets_the_epoch_that_it_adds(pl):
    def trainer():
        averaging = pl.callbacks.StochasticWeightAveraging(0.1, 2)
        return pl.Trainer(max_epochs=ROUNDS, callbacks=[averaging], **QUIET)

    def make():
        torch.manual_seed(0)
        sgd = lambda self: torch.optim.SGD(self.parameters(), 0.1)  # noqa: E731
        return classifier(pl, configure_optimizers=sgd)().train()

    sites = {name: site(number, validates=True) for number, name in enumerate("ab")}
    trainer().fit(wanted := make(), *sites["a"][:2])
    result = panmesh.simulate_sites(
        sites, model=make, train=trainer(), methods="local", rounds=ROUNDS, metric="val/loss"
    )
    torch.testing.assert_close(result.models["a"].network().state_dict(), wanted.state_dict())


@pytest.mark.parametrize(("device", "is_told"), [("cpu", True), ("cuda", False)])
def test_training_on_the_cpu_beside_a_gpu_is_told(pl, device, is_told):
    def training_step(self, batch, _):
        return functional.cross_entropy(self(batch[0]), batch[1])

    model = classifier(pl, training_step=training_step)
    sources = Sources(site(0), model, step=BY_MODULE, evaluate=LOGGED)
    with stand_in_gpu(), collected_warnings() as notes:
        learner, _ = prepare(plan_for(2, "local"), 0, sources=sources, device=device)
        learner.fit(learner.initial(), 1)
    assert any("trains on the CPU, although" in note for note in notes) == is_told
