"""A module's outputs and the labels tell the task, and training begins at the module's weights."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.rnn import pad_sequence

import panmesh
from panmesh import PanmeshWarning, UserError
from tests.own_code.made_up import Calls, clouds, federated, loaders, network, pretrained, reported


def labelled(label):
    def draw(count):
        x = torch.randn(count, 2, 3)
        return x, label(x)

    return draw


@torch.no_grad()
def rmse_of(module, draw):
    x, y = draw(500)
    return float((module(x).flatten() - y.flatten()).square().mean().sqrt())


def test_small_gradients_move_their_weights():
    def make():
        return Calls(lambda net, x: 1e-7 * net(x), network(6, 3))

    sites = loaders(clouds)
    assert reported(federated(sites, make)) > 0.95
    assert reported(federated(sites, make, plan={"training.eps": 1e-3})) < 0.7


@pytest.mark.parametrize("centre", [0, 20])
def test_a_pretrained_regression_begins_at_its_own_predictions(centre):
    draw = labelled(lambda x: centre + 4 * x[:, 0, :1] + 0.5 * torch.randn(len(x), 1))
    module = pretrained(network(6, 1), *draw(2000), functional.mse_loss)
    result = federated(loaders(draw), module, rounds=1, plan={"training.lr": 1e-4})
    assert reported(result, "rmse") == pytest.approx(rmse_of(module, draw), rel=0.2)
    assert rmse_of(result.models["north"].network(), draw) < 0.8


def test_a_new_regression_reaches_large_labels_and_its_weights_answer_in_their_unit():
    draw = labelled(lambda x: 9000 + 400 * x[:, 0, 0])
    trained = federated(loaders(draw), network(6, 1)).models["north"].network()
    (plain := network(6, 1)).load_state_dict(trained.state_dict())
    assert rmse_of(plain, draw) < 60


@pytest.mark.parametrize("size", [1, 1000])
def test_a_positive_output_can_go_below_the_mean(size):
    draw = labelled(lambda x: size * (2 + x[:, 0, :1].tanh()))
    result = federated(loaders(draw), network(6, 1, nn.Softplus()), rounds=8)
    assert rmse_of(result.models["north"].network(), draw) < 0.2 * size


def test_pretrained_weights_are_where_ifca_begins():
    def draw(count):
        return clouds(count, 10, (3, 4))

    module = pretrained(network(12, 10), *draw(500), functional.cross_entropy, 50)
    result = federated(loaders(draw), module, "ifca", rounds=1, plan={"training.lr": 1e-4})
    assert reported(result) > 0.98


def test_a_large_site_among_small_ones_is_trained_on_all_its_samples():
    def draw(count):
        return clouds(count, 40, (3, 4))

    sites = loaders(draw, 20) | {"west": loaders(draw, 2000)["north"]}
    result = federated(sites, network(12, 40), rounds=2, plan={"training.lr": 0.005})
    assert reported(result) > 0.95
    assert all(row["accuracy"] > 0.95 for row in result.scores if row["site"] == "west")


def test_a_second_loss_is_trained_on():
    def both(net, decoder, x):
        return net(x), functional.mse_loss(decoder(net(x)), x.flatten(1))

    with pytest.warns(PanmeshWarning, match="is added to the task's"):
        result = federated(loaders(clouds), Calls(both, network(6, 3), nn.Linear(3, 6)))
    assert result.models["north"].network()(clouds(100)[0])[1] < 0.15


def test_a_loss_that_forward_makes_of_the_labels_is_the_one_that_trains():
    class Contrary(nn.Linear):
        def forward(self, x, labels=None):
            logits = super().forward(x.flatten(1))
            loss = None if labels is None else functional.cross_entropy(logits, (labels + 1) % 3)
            return {"loss": loss, "logits": logits}

    assert reported(federated(loaders(clouds), Contrary(6, 3))) < 0.05


@pytest.mark.parametrize("after", [(), (nn.Sigmoid(),), (nn.Flatten(0),)])
def test_one_logit_learns_two_classes(after):
    draw = labelled(lambda x: (x[:, 0, :1] > 0).float())
    result = federated(loaders(draw), network(6, 1, *after))
    x = draw(50)[0]
    model = result.models["north"]
    output = model.network()(x).flatten().detach()
    chance = output if after and isinstance(after[0], nn.Sigmoid) else output.sigmoid()
    np.testing.assert_allclose(model.scores(x)[:, 1], chance, atol=1e-5)
    assert reported(result) > 0.93
    assert result.verdicts.keys() == result.models.keys()


@pytest.mark.ci("findings-auto", "mask of classes-auto", "numbers-panm-loss")
@pytest.mark.parametrize("method", ["panm-loss", "auto"])
@pytest.mark.parametrize(
    ("label", "make", "metric"),
    [
        (lambda x: (x[:, 0] > 0).float(), lambda: network(6, 3), "f1"),
        (lambda x: (x[:, :1] > 0).long(), lambda: nn.Conv1d(2, 1, 1), "f1"),
        (lambda x: x.argmax(1), lambda: nn.Conv1d(2, 2, 1), "accuracy"),
        (lambda x: 2 * x[:, 1], lambda: network(6, 3), "rmse"),
        (lambda x: x, lambda: nn.Linear(3, 3), "rmse"),
    ],
    ids=["findings", "mask", "mask of classes", "numbers", "autoencoder"],
)
def test_labels_that_are_arrays_are_learned(label, make, metric, method):
    draw = labelled(label)
    result = federated(loaders(draw), make, method, rounds=6, plan={"training.lr": 0.06})
    x, y = draw(100)
    errors = np.abs(result.models["north"].predict(x) - y.numpy())
    assert errors.shape == y.shape
    if metric == "rmse":
        assert max(errors.mean(), reported(result, metric)) < 0.35
    else:
        assert min(1 - errors.mean(), reported(result, metric)) > 0.92
    assert result.verdicts["north"]["outcome"] in ("gain", "loss", "unclear")
    assert "of one class" not in result.report


def test_samples_without_a_label_train_an_autoencoder():
    result = federated(loaders(lambda count: clouds(count)[:1]), network(6, 6), rounds=6)
    assert reported(result, "rmse") < 0.2


def test_each_token_may_have_a_class():
    def collate(samples):
        return pad_sequence(samples, True), pad_sequence([own % 3 for own in samples], True, -100)

    def draw(count):
        return [torch.randint(1, 9, (4 + number % 7,)) for number in range(count)]

    tagger = nn.Sequential(nn.Embedding(9, 8), nn.Linear(8, 3))
    result = federated(loaders(draw, collate_fn=collate), tagger)
    assert reported(result) == 1
    assert result.models["north"].predict(torch.tensor([[4, 5, 6]])).tolist() == [[1, 2, 0]]


def test_a_task_of_ones_own_gets_whole_masks():
    class Hinge(panmesh.Task):
        def loss(self, outputs, labels):
            return (1 - outputs * labels).relu().mean(dim=(1, 2))

        def metrics(self, labels, scores):
            return {"agreement": (np.sign(scores) == labels).mean()}

    result = federated(loaders(labelled(torch.sign)), nn.Conv1d(2, 2, 1), rounds=8, task=Hinge())
    assert reported(result, "agreement") > 0.93


@pytest.mark.parametrize("dtype", [torch.long, torch.float32])
def test_whole_numbers_and_one_output_are_a_regression(dtype):
    sites = loaders(labelled(lambda x: (40 + x[:, 0, 0]).round().to(dtype)))
    assert reported(federated(sites, network(6, 1)), "rmse") < 0.4
    with pytest.raises(UserError, match='task="regression"'):
        panmesh.run({"rounds": 1}, data=sites, model=network(6, 1))


def test_outputs_of_classes_that_do_not_occur_are_no_fault():
    result = federated(loaders(clouds), network(6, 10))
    assert (reported(result), result.plan.classes) == (1, 10)


def test_samples_with_the_label_minus_100_are_left_out():
    def draw(count):
        x, y = clouds(count)
        return x, y.masked_fill(torch.arange(count) % 4 == 0, -100)

    with pytest.warns(PanmeshWarning, match="label -100"):
        result = federated(loaders(draw), network(6, 3))
    assert (reported(result), result.scores[0]["train"]) == (1, 90)


def test_a_weight_after_the_label_is_not_taken_for_it():
    sites = loaders(lambda count: (*clouds(count), torch.rand(count)))
    with pytest.warns(PanmeshWarning, match="part 1 of a batch is the label"):
        assert reported(federated(sites, network(6, 3))) == 1
    with pytest.raises(UserError, match="no class"):
        federated(sites, network(6, 3), label=2)


@pytest.mark.parametrize(("centre", "spread"), [(0, 1), (22, 2), (1e-4, 1e-5)])
def test_a_new_regression_without_a_bias_reaches_labels_of_any_size(centre, spread):
    draw = labelled(lambda x: centre + spread * x[:, 0, :1])
    module = network(6, 8, nn.Linear(8, 1, bias=False))
    assert rmse_of(federated(loaders(draw), module).models["north"].network(), draw) < spread / 5


def test_a_regression_that_bounds_its_outputs_answers_in_the_labels_unit():
    draw = labelled(lambda x: 1 + 9 * x[:, 0, :1].sigmoid())
    module = Calls(lambda net, x: 1 + 9 * net(x).sigmoid(), network(6, 1))
    module.load_state_dict(federated(loaders(draw), module).models["north"].network().state_dict())
    assert rmse_of(module, draw) < 0.3
