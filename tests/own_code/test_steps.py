"""A user's training step, and a LightningModule, train the module as in the user's own loop."""

import copy
import runpy
import warnings

import numpy as np
import pandas as pd
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from panmesh import PanmeshWarning, Plan, UserError
from peer.base.sources import Sources
from peer.learning.blend.networks import Networks
from peer.learning.build import prepare
from peer.storage.checkpoint import Checkpoint, newest_checkpoint
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.examples.running import EXAMPLES
from tests.own_code.made_up import SITES, Calls, clouds, federated, loaders, network, reported


def step(module, batches, t, prepare=lambda x: x):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), 0.05)
        module.schedule = lr_scheduler.MultiStepLR(module.optimiser, [2, 3], 0.5)
    for x, y in batches:
        module.optimiser.zero_grad()
        functional.cross_entropy(module(prepare(x)), y).backward()
        nn.utils.clip_grad_norm_(module.parameters(), 0.5)
        module.optimiser.step()
    module.schedule.step()


def in_order():
    return {
        site: tuple(DataLoader(TensorDataset(*clouds(n)), 16) for n in (70, 30)) for site in SITES
    }


def assert_same(module, other):
    torch.testing.assert_close(module.state_dict(), other.state_dict(), rtol=0, atol=1e-5)


def test_the_guides_step_learns():
    names = runpy.run_path(str(EXAMPLES / "own_loop" / "train_only.py"))
    assert reported(names["result"]) > 0.9
    assert names["result"].verdict["outcome"] == "gain"


def test_local_is_the_users_loop_over_the_loader():
    sites = in_order()
    module = network(6, 3)
    result = federated(sites, module, "local", train=step)
    for t in range(1, 5):
        step(module, sites["north"][0], t)
    assert_same(result.models["north"].network(), module)


@pytest.mark.parametrize("tailored", [False, True])
def test_the_step_is_called_once_a_round_and_never_sees_a_held_out_sample(tailored):
    def recording(module, batches, t):
        if not isinstance(batches, DataLoader):  # the start tries the step on one batch
            step(module, batches, t)
        epochs = [torch.cat([x for x, _ in batches]) for _ in range(2)]
        samples = {tuple(x.flatten().tolist()) for x in epochs[0]}
        assert len(batches.dataset) == len(samples) and not torch.equal(*epochs)
        assert len(batches) == len([*batches])
        if len(samples) == len(epochs[0]):
            rounds.append((t, len(samples)))
        else:  # the network for early stopping repeats batches in place of its validation samples
            trial_rounds.append(t)
        seen.update(samples)
        step(module, batches, t)

    rounds = []
    trial_rounds = []
    seen = set()
    sites = {name: train for name, (train, _) in loaders(clouds).items()}
    plan = {"tailored": tailored, "final.blend": False}
    result = federated(sites, network(6, 3), "local", rounds=2, plan=plan, train=recording)
    sizes = [row["train"] for row in result.scores if row["method"] == "local"]
    assert max(sizes) < 110
    lines = ["local", "best-alone"]
    assert sorted(rounds) == sorted((t, size) for _ in lines for t in (1, 2) for size in sizes)
    assert trial_rounds == ([1, 2] * len(sites) if tailored else [])
    assert len(seen) == sum(sizes)


@pytest.mark.parametrize("stop", [1, 2, 3])
def test_optimisers_outlast_a_restart_and_the_other_networks_of_a_blend(tmp_path, stop):
    def learner(**final):
        plan = Plan(n=2, rounds=4, data="own", model="custom", final=final)
        return prepare(plan, 0, sources=Sources(data, module, step=step))[0]

    def trained(own, model, rounds):
        for t in rounds:
            model = own.fit(model, t)
        return model

    data = loaders(clouds)["north"]
    module = network(6, 3)
    plain = learner()
    first = learner(verdict=True)
    model = trained(first, first.initial(), range(1, stop + 1))
    stored = Checkpoint("", 0, stop, model, model, {}, {}, local=first.local_state())
    (tmp_path / stored.file_name).write_bytes(b"".join(stored.encoded()))
    second = learner(verdict=True)
    second.restore(newest_checkpoint(tmp_path).local)
    wanted = trained(plain, plain.initial(), range(1, 5))
    assert np.array_equal(trained(second, model, range(stop + 1, 5)), wanted)
    assert np.array_equal(second.alone.network("own").vector, wanted)


@pytest.mark.parametrize("method", ["auto", "cfl"])
def test_live_peers_with_a_step_equal_the_simulation_and_export(tmp_path, method):
    sites = loaders(clouds)
    module = network(6, 3)
    result = federated(sites, module, method, train=step)
    x = clouds(9)[0]
    for _ in range(2):  # the second start finds the finished states
        peers = panmesh.run(result.plan, data=sites, model=module, train=step, state=tmp_path / "s")
    live = panmesh.load_model(peers[0].state, model=module)
    assert np.array_equal(live.scores(x), result.models["north"].scores(x))
    assert not any("step/" in name for name in live.arrays)
    live.export(tmp_path / "m.pt2")
    found = torch.export.load(tmp_path / "m.pt2").module()(x).softmax(1).detach()
    np.testing.assert_allclose(found, live.scores(x), atol=1e-6)
    with pytest.warns(PanmeshWarning, match="a step of your own has trained this model"):
        panmesh.run(result.plan, data=sites, model=module, state=tmp_path / "s")


@pytest.mark.parametrize(
    ("how", "name"),
    [
        ({"plan": {"privacy.noise": 1.0}}, r"\[privacy\]"),
        ({"methods": "ditto"}, "method ditto"),
        ({"plan": {"training.prior": True}}, "training.prior"),
        ({"plan": {"task.class_weights": "balanced"}}, "task.class_weights"),
    ],
)
def test_what_acts_inside_our_step_is_refused_by_name(how, name):
    with pytest.raises(UserError, match=f"{name} acts inside"):
        federated(loaders(clouds), network(6, 3), train=step, **how)


def test_an_optimiser_of_the_original_module_is_refused():
    def stale(own, batches, t):
        for x, y in batches:
            functional.cross_entropy(own(x), y).backward()
            optimiser.step()

    module = network(6, 3)
    optimiser = torch.optim.SGD(module.parameters(), 0.1)
    with pytest.raises(UserError, match="parameters of another module"):
        federated(loaders(clouds), module, train=stale)


def test_a_step_may_flatten_its_inputs_and_other_changes_are_named():
    def preparing(prepare):
        return lambda module, batches, t: step(module, batches, t, prepare)

    sites = loaders(clouds)
    result = federated(sites, nn.Linear(6, 3), train=preparing(lambda x: x.view(-1, 6)))
    x, y = clouds(9)
    assert reported(result) > 0.9
    assert result.models["north"].predict(x).tolist() == y.tolist()
    with pytest.warns(PanmeshWarning, match="changes the inputs before it calls the model"):
        federated(sites, network(6, 3), train=preparing(lambda x: x - 5))
    with pytest.warns(PanmeshWarning, match="scored by its own loss, since .* prepares the inputs"):
        federated(sites, nn.Linear(6, 3), train=preparing(lambda x: x.view(-1, 6) - 5))


@pytest.mark.parametrize("is_automatic", [True, False])
def test_a_lightning_module_learns_what_its_trainer_teaches_it(is_automatic):
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = network(6, 3)
            self.automatic_optimization = is_automatic

        def training_step(self, batch, batch_idx):
            weights = torch.tensor([1.0, 6.0, 1.0 + self.current_epoch + self.global_step])
            loss = functional.cross_entropy(self.net(batch[0]), batch[1], weights)
            self.log("loss", loss, logger=False)
            if not is_automatic:
                self.optimizers().zero_grad()
                self.manual_backward(loss)
                self.optimizers().step()
            return loss

        def configure_optimizers(self):
            optimiser = torch.optim.AdamW(self.parameters())
            cycle = lr_scheduler.OneCycleLR(
                optimiser, 0.05, self.trainer.estimated_stepping_batches
            )
            return {
                "optimizer": optimiser,
                "lr_scheduler": {"scheduler": cycle, "interval": "step"},
            }

    sites = in_order()
    module = Lit()
    result = federated(sites, copy.deepcopy(module), "auto")
    with warnings.catch_warnings(action="ignore"):
        lightning.Trainer(max_epochs=4, barebones=True, accelerator="cpu").fit(
            module, sites["north"][0]
        )
    assert_same(result.models_by_method["local"]["north"].network(), module)


def test_a_module_that_only_its_training_step_can_score_is_scored_by_that():
    class Autoencoder(nn.Module):
        def __init__(self):
            super().__init__()
            self.encoder = nn.Linear(6, 2)
            self.decoder = nn.Linear(2, 6)

        def training_step(self, batch, number):
            x = batch[0].flatten(1)
            return functional.mse_loss(self.decoder(self.encoder(x)), x)

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), 0.05)

    sites = {
        name: (train, DataLoader(TensorDataset(*clouds(24)), 24), test)
        for name, (train, test) in loaders(clouds).items()
    }
    with pytest.warns(PanmeshWarning, match="scored by its own loss"):
        result = federated(sites, Autoencoder, "auto", rounds=8)
    loss = result.models["north"].network().training_step(sites["north"][2].dataset.tensors, 0)
    assert result.scores[0]["loss"] == pytest.approx(loss.item(), rel=1e-4)
    assert loss < 0.1


def stepping(loss):
    def own(module, batches, t):
        if t == 1:
            module.optimiser = torch.optim.Adam(module.parameters(), 0.05)
        for batch in batches:
            module.optimiser.zero_grad()
            loss(module, batch).backward()
            module.optimiser.step()

    return own


def test_each_network_has_rounds_of_one_length_and_attributes_of_its_own():
    def counting(module, batches, t):
        module.steps = getattr(module, "steps", 0) + len([*batches])
        assert module.steps == 6 * t
        assert module[1].weight.requires_grad == (t <= 2)
        module[1].requires_grad_(t < 2)
        step(module, batches, t)

    plan = {"rounds": 4, "method": "auto", "training": {"epochs": 1}}
    peers = panmesh.run(plan, data=loaders(clouds), model=network(6, 3), train=counting)
    assert peers[0].score == 1


def test_a_peer_that_joins_late_gets_the_optimiser_of_round_1():
    own = stepping(lambda module, batch: functional.cross_entropy(module(batch[0]), batch[1]))
    sources = Sources(loaders(clouds)["north"], network(6, 3), step=own)
    learner = prepare(Plan(n=2, data="own", model="custom"), 0, sources=sources)[0]
    assert learner.evaluate(learner.fit(learner.initial(), 7)).accuracy > 0.9


def test_a_step_that_changes_a_frozen_weight_is_refused():
    def averaging(module, batches, t):
        step(module, batches, t)
        module[1].bias.data.mul_(0.9)

    module = network(6, 3)
    module[1].requires_grad_(False)
    with pytest.raises(UserError, match=r"changes 1\.bias, which is frozen"):
        federated(loaders(clouds), module, train=averaging)


@pytest.mark.parametrize("faulty_round", [1, 2, 3])
def test_a_frozen_weight_that_changes_in_one_of_several_rounds_is_refused(faulty_round):
    def averaging(module, batches, t):
        step(module, batches, t)
        if t == faulty_round:
            module[1].bias.data.mul_(0.9)

    module = network(6, 3)
    module[1].requires_grad_(False)
    plan = Plan(n=2, data="own", model="custom", method="random")
    sources = Sources(loaders(clouds)["north"], module, step=averaging)
    networks = Networks(prepare(plan, 0, sources=sources)[0])
    networks.trained(networks.initial(), plan, range(1, faulty_round))
    with pytest.raises(UserError, match=r"changes 1\.bias, which is frozen"):
        networks.trained(networks.initial(), plan, range(1, 4))


def test_the_step_tells_the_order_of_inputs_that_look_alike():
    sites = loaders(lambda count: (torch.randn(count, 2, 3), *clouds(count)))
    own = stepping(lambda net, batch: functional.cross_entropy(net(batch[1], batch[0]), batch[2]))
    assert (
        reported(federated(sites, Calls(lambda net, x, _: net(x), network(6, 3)), train=own)) == 1
    )


def test_the_step_tells_which_class_is_padding():
    def draw(count):
        x = torch.randint(4, (count, 9))
        return x, x

    own = stepping(
        lambda net, batch: functional.cross_entropy(net(batch[0]).mT, batch[1], ignore_index=0)
    )
    tagger = nn.Sequential(nn.Embedding(4, 8), nn.Linear(8, 4))
    assert reported(federated(loaders(draw), tagger, train=own)) == 1


def test_a_step_that_fits_no_task_is_scored_by_its_loss():
    def pulling(module, batch):
        x, y = batch
        return (module(x) - y[:, None]).square().mean()

    sites = loaders(clouds)
    with pytest.warns(PanmeshWarning, match="scored by its own loss"):
        result = federated(
            sites, network(6, 8, nn.Dropout(0.1)), "panm-loss", train=stepping(pulling)
        )
    loss = pulling(result.models["north"].network(), sites["north"][1].dataset.tensors)
    assert result.scores[0]["loss"] == pytest.approx(loss.item(), rel=1e-4)
    assert loss < 0.2


@pytest.mark.parametrize(
    ("loss", "metric"),
    [
        (functional.mse_loss, "rmse"),
        (functional.binary_cross_entropy_with_logits, "loss"),
        (lambda outputs, y: functional.l1_loss(outputs, y.log()), "loss"),
    ],
)
def test_outputs_get_an_error_only_if_the_step_trains_them_to_equal_the_label(loss, metric):
    sites = loaders(lambda count: (x := clouds(count)[0], x[:, 0, :1].sigmoid()))
    own = stepping(lambda net, batch: loss(net(batch[0]), batch[1]))
    result = federated(sites, network(6, 1), rounds=1, train=own)
    assert result.scores[0].keys() & {"rmse", "loss"} == {metric}


def test_the_prior_of_auto_gives_way_to_a_step_on_tables_and_in_the_engine():
    x, y = clouds(240)
    frame = pd.DataFrame(x.flatten(1).numpy()).add_prefix("x").assign(y=y, site=np.arange(240) % 2)
    result = panmesh.simulate_sites(frame, "y", "site", train=step, methods="auto", rounds=2)
    assert reported(result) > 0.95
    with PopulationMaker(ComputeOptions(sources=Sources(step=step)), workers=0) as maker:
        *_, last = maker.make(Plan(n=2, rounds=2, method="auto")).run()
    assert last[0]["accuracy"] > 0.8
