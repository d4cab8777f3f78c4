"""A module gets its loader's own batches, and a conversion only where it cannot take them."""

from collections import Counter
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import load_file
from torch import nn
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils import data as td

import panmesh
from panmesh import PanmeshWarning, UserError
from peer.base.sources import Sources
from peer.data.dataset import lazy_rows
from peer.learning.build import prepare
from peer.runtime.start.start_checks import in_common
from tests.own_code.made_up import SITES, Calls, clouds, federated, loaders, network, reported


def pixels(count, shape=(1, 4, 4)):
    x, y = clouds(count, 5, shape)
    return (x * 30 + 120).clamp(0, 255).byte(), y


def codes(count):
    x = torch.randint(6, (count, 9))
    return x, x[:, 2] % 3


def texts(count):
    """The last of the tokens 1 to 6 tells the class."""
    tokens = [torch.randint(1, 7, (5 + number % 9,)) for number in range(count)]
    return [(own, int(own[-1]) % 3) for own in tokens]


def of_tokens():
    return nn.Sequential(nn.Embedding(6, 4), network(36, 3))


def test_a_module_that_scales_bytes_gets_bytes():
    result = federated(loaders(pixels), Calls(lambda net, x: net(x / 255 - 0.5), network(16, 5)))
    x, y = pixels(50)
    assert reported(result) == 1
    assert result.models["north"].predict(x).tolist() == y.tolist()
    with pytest.raises(UserError, match="takes uint8"):
        result.models["north"].predict(x / 255)


@pytest.mark.parametrize("cast", [torch.Tensor.long, lambda x: x])
def test_bytes_that_are_codes_stay_codes(cast):
    sites = loaders(lambda count: tuple(part.byte() for part in codes(count)))
    assert reported(federated(sites, Calls(lambda net, x: net(cast(x)), of_tokens()))) > 0.95


@pytest.mark.ci("False-shape0", "True-shape1", "False-shape2")
@pytest.mark.parametrize("shape", [(1, 6, 6), (6, 6), (6, 6, 3)])
@pytest.mark.parametrize("as_images", [False, True])
def test_a_convolution_gets_bytes_as_pixels(shape, as_images):
    def make(shape, classes):
        return nn.Sequential(
            nn.Conv2d(shape[0], 2, 3, padding=1), network(2 * shape[1] * shape[2], classes)
        )

    def site(x, y):
        pictures = [Image.fromarray(own.squeeze()) for own in x.numpy()]
        return td.StackDataset(pictures, y) if as_images else (x, y)

    arrays = {name: pixels(100, shape) for name in SITES}
    with pytest.warns(PanmeshWarning, match="cannot take bytes"):
        result = federated({name: site(*own) for name, own in arrays.items()}, make)
    model = result.models["north"]
    assert model.card.schema.shape == (3 if 3 in shape else 1, 6, 6)
    assert model.card.schema.scale == 1 / 255
    assert (model.predict(arrays["north"][0]) == arrays["north"][1].numpy()).mean() > 0.95


@pytest.mark.ci("plan0-7-right", "plan0-0-left")
@pytest.mark.parametrize(("token", "side"), [(7, "right"), (0, "left")])
@pytest.mark.parametrize(
    "plan", [{}, {"privacy": {"noise": 0.5, "epsilon": 1000.0, "repeatable": True}}]
)
def test_the_padding_is_that_of_collate_fn(token, side, plan):
    def collate(samples):
        tokens, labels = zip(*samples, strict=True)
        return pad_sequence(tokens, True, token, side), torch.tensor(labels)

    def by_last_token(words, last, ids):
        ends = (ids != token).sum(1) - 1 if side == "right" else -1
        return last(words(ids[range(len(ids)), ends]))

    module = Calls(by_last_token, nn.Embedding(8, 16), nn.Linear(16, 3))
    result = federated(loaders(texts, collate_fn=collate), module, rounds=2, plan=plan)
    ids, y = collate([*texts(9), (torch.full((40,), 2), 2)])
    assert reported(result) == 1
    assert result.models["north"].predict(ids).tolist() == y.tolist()


@pytest.mark.release
@pytest.mark.parametrize("batch_first", [True, False])
def test_sorted_sequences_and_their_lengths_reach_a_recurrent_network(batch_first):
    def collate(samples):
        tokens, labels = zip(*sorted(samples, key=lambda own: -len(own[0])), strict=True)
        return (
            pad_sequence(tokens, batch_first),
            torch.tensor([*map(len, tokens)]),
            torch.tensor(labels),
        )

    def read(words, cell, last, ids, lengths):
        return last(cell(pack_padded_sequence(words(ids), lengths, batch_first))[1][0])

    sites = loaders(texts, collate_fn=collate)
    result = federated(
        sites, Calls(read, nn.Embedding(7, 8), nn.GRU(8, 8), nn.Linear(8, 3)), rounds=2
    )
    said = [row["prediction"] for row in result.predictions if row["method"] == "fedavg"]
    assert said == [y for _, test in sites.values() for _, y in test.dataset]
    *inputs, y = collate(texts(5))
    assert result.models["north"].predict(tuple(inputs)).tolist() == y.tolist()


def test_a_bag_of_words_may_come_flat_and_after_its_label():
    def collate(samples):
        tokens = [torch.cat([own, own[-1:].repeat(12)]) for own, _ in samples]
        offsets = torch.tensor([0, *map(len, tokens[:-1])]).cumsum(0)
        return torch.tensor([y for _, y in samples]), torch.cat(tokens), offsets

    bag = Calls(
        lambda bag, last, ids, offsets: last(bag(ids, offsets)),
        nn.EmbeddingBag(7, 8),
        nn.Linear(8, 3),
    )
    with pytest.warns(PanmeshWarning, match="part 0 of a batch is the label"):
        assert reported(federated(loaders(texts, collate_fn=collate), bag)) > 0.95


def test_sequences_that_nothing_pads_come_one_at_a_time():
    module = Calls(
        lambda words, last, x: last(words(x[:, -1])), nn.Embedding(7, 16), nn.Linear(16, 3)
    )
    sites = {name: td.DataLoader(texts(60)) for name in SITES}
    assert reported(federated(sites, module, rounds=2, plan={"training.batch": 8})) == 1


@pytest.mark.release
def test_a_collate_fn_may_mix_samples_and_their_labels():
    def mixup(samples):
        x, y = td.default_collate(samples)
        share = torch.rand(())
        y = torch.eye(3)[y]
        return x.lerp(x.roll(1, 0), share), y.lerp(y.roll(1, 0), share)

    mixed = {name: train for name, (train, _) in loaders(clouds, collate_fn=mixup).items()}
    assert reported(federated(mixed, network(6, 3))) == 1
    with_tests = {name: (mixed[name], test) for name, (_, test) in loaders(clouds).items()}
    assert reported(federated(with_tests, network(6, 3))) == 1


@pytest.mark.parametrize(
    ("draw", "make"),
    [
        (lambda count: clouds(count, shape=(5, 5, 3)), lambda: network(75, 3)),
        (
            lambda count: clouds(count, shape=(3, 9)),
            lambda: nn.Sequential(nn.Conv1d(3, 2, 3), network(14, 3)),
        ),
        (codes, of_tokens),
    ],
    ids=["channels last", "signals", "token ids"],
)
def test_arrays_keep_their_axes_and_types(draw, make):
    model = federated(
        {name: tuple(own.numpy() for own in draw(200)) for name in SITES}, make
    ).models["north"]
    x, y = draw(100)
    for answers in (model.network()(x).argmax(1), model.module()(x).argmax(1), model.predict(x)):
        assert np.mean(np.equal(answers.tolist(), y.tolist())) > 0.95


def test_a_sampler_balances_the_classes_and_loses_no_sample():
    class Even(td.Sampler):
        def __iter__(self):
            return iter(
                [*torch.randint(10, (50,)).tolist(), *torch.randint(10, 200, (50,)).tolist()]
            )

    def counting(net, x):
        seen.update(x[:, 0, 0].gt(50).tolist() if net.training else [])
        return net(x.clamp(max=3))

    def site():
        y = (torch.arange(200) < 10).long()
        data = td.TensorDataset(torch.randn(200, 2, 3) + 99 * y[:, None, None], y)
        return td.DataLoader(data, 20, sampler=Even()), td.DataLoader(data, 20)

    seen = Counter()
    result = federated({name: site() for name in SITES}, Calls(counting, network(6, 2)))
    assert result.scores[0]["train"] == 200
    assert seen[True] / seen.total() == pytest.approx(0.5, abs=0.07)


@pytest.mark.release
@pytest.mark.parametrize("held", [1 << 26, 40], ids=["in memory", "on the disk"])
def test_a_stream_is_augmented_anew_in_every_epoch(monkeypatch, held):
    patterns = torch.randn(3, 1, 12)

    def shifted(count):
        return [(patterns[y % 3].roll(int(torch.randint(12, ()))), y % 3) for y in range(count)]

    class Stream(td.IterableDataset):
        def __iter__(self):
            return iter(shifted(9))

    monkeypatch.setattr(lazy_rows, "HELD", held)
    sites = {name: (td.DataLoader(Stream(), 9), td.DataLoader(shifted(90), 9)) for name in SITES}
    assert reported(federated(sites, network(12, 3), rounds=12)) > 0.95


def test_numbered_folders_keep_the_order_of_their_dataset():
    class Folders(td.TensorDataset):
        classes = tuple(sorted(map(str, range(11))))

    model = federated(
        loaders(lambda count: Folders(*clouds(count, 11, (3, 4)))), network(12, 11)
    ).models["north"]
    x, y = clouds(44, 11, (3, 4))
    assert model.network()(x).argmax(1).tolist() == y.tolist()
    assert model.labels(np.array([2])) == ["10"]


def test_each_sample_is_read_once():
    class Counting(td.TensorDataset):
        def __getitem__(self, number):
            reads[id(self), number] += 1
            return super().__getitem__(number)

    reads = Counter()
    federated(
        loaders(lambda count: Counting(*clouds(count)), 200, 200), network(6, 3), seeds=[0, 1]
    )
    # A few of each loader are read again, to try the module and to notice augmentation.
    assert len(reads) == 800
    assert sum(count > 1 for count in reads.values()) <= 4 * 10


def test_a_nan_is_refused_unless_the_module_removes_it():
    def gaps(count):
        x, y = clouds(count)
        x[7, 0, 0] = torch.nan
        return x, y

    filling = Calls(lambda net, x: net(x.nan_to_num()), network(6, 3))
    assert reported(federated(loaders(gaps), filling)) > 0.95
    with pytest.raises(UserError, match=r"sample 7 \(from 0\) is not finite"):
        federated(loaders(gaps), network(6, 3))


def test_exports_have_tied_weights_and_take_token_ids(tmp_path):
    def make():
        net = nn.Sequential(nn.Embedding(6, 4), network(36, 4), nn.Linear(4, 6))
        net[2].weight = net[0].weight
        return net

    model = federated(loaders(codes), make, rounds=1).models["north"]
    x = codes(5)[0]
    for name in ("m.safetensors", "m.pt2"):
        model.export(tmp_path / name)
    (loaded := make()).load_state_dict(load_file(tmp_path / "m.safetensors"))
    again = panmesh.load_model(tmp_path / "m.safetensors", model=make).network()
    for other in (loaded, again, torch.export.load(tmp_path / "m.pt2").module()):
        torch.testing.assert_close(other(x), model.network()(x))


def test_programs_take_several_inputs_of_any_length(tmp_path):
    from onnx.reference import ReferenceEvaluator

    class Masked(nn.Embedding):
        def forward(self, ids, attention_mask):
            return (super().forward(ids) * attention_mask[..., None]).sum(1)

    def collate(samples):
        ids = pad_sequence([own for own, _ in samples], True)
        return {"attention_mask": ids > 0, "ids": ids, "y": torch.tensor([y for _, y in samples])}

    model = federated(loaders(texts, collate_fn=collate), Masked(7, 3), rounds=1).models["north"]
    batch = collate(texts(3))
    del batch["y"]
    wanted = model.network()(**batch)
    for name in ("m.pt2", "m.onnx"):
        model.export(tmp_path / name)
    program = torch.export.load(tmp_path / "m.pt2").module()
    torch.testing.assert_close(program(**batch), wanted)
    torch.testing.assert_close(program(**{name: x[:1] for name, x in batch.items()}), wanted[:1])
    arrays = {name: x.numpy() for name, x in batch.items()}
    (found,) = ReferenceEvaluator(str(tmp_path / "m.onnx")).run(None, arrays)
    torch.testing.assert_close(torch.tensor(found), wanted)


@dataclass
class Pair:
    x: torch.Tensor
    y: torch.Tensor


@pytest.mark.parametrize(
    ("form", "forward"),
    [
        (Pair, lambda net, batch: net(batch.x)),
        (Pair, lambda net, x: net(x)),
        (lambda x, y: ((x, x[:, 0]), y), lambda net, x, _: net(x)),
        (lambda x, y: ((x, x[:, 0]), y), lambda net, pair: net(pair[0])),
        (lambda x, y: (1j * x, y), lambda net, x: net(x.imag)),
        (lambda x, y: (x, y), lambda net, x: (x.flatten(1), net(x))),
    ],
    ids=["object", "attribute", "spread", "nested", "complex", "features first"],
)
def test_other_forms_of_batches_and_outputs(form, forward):
    sites = loaders(clouds, collate_fn=lambda samples: form(*td.default_collate(samples)))
    assert reported(federated(sites, Calls(forward, network(6, 3)), rounds=2)) == 1


def test_a_stored_model_goes_on_by_the_rules_that_it_began_with(tmp_path, monkeypatch):
    def recording(net, x):
        if net.training:  # the start also tries the module
            seen.add((x.dtype, x.shape[1:]))
        return net(x.float())

    def run(state, rounds):
        seen.clear()
        plan = {"n": 2, "rounds": 1, "until": rounds, "method": "random"}
        panmesh.run(plan, data=str(file), model=module, dealt=True, state=tmp_path / state)
        return seen

    seen = set()
    module = Calls(recording, network(75, 5))
    x, y = pixels(100, (5, 5, 3))
    np.savez(file := tmp_path / "mine.npz", x=x, y=y)
    with monkeypatch.context() as patch:  # its card then has no calling
        patch.setattr("peer.data.loading.loading.has_own_module", lambda *_: False)
        assert run("former", 1) == {(torch.float32, (3, 5, 5))}
    assert run("former", 2) == {(torch.float32, (3, 5, 5))}
    for rounds in (1, 2):
        assert run("new", rounds) == {(torch.uint8, (5, 5, 3))}


def test_bytes_that_reach_a_layer_unscaled_are_named():
    with pytest.warns(PanmeshWarning, match="gets bytes up to 255"):
        federated(loaders(pixels), Calls(lambda net, x: net(x.float()), network(16, 5)), rounds=1)


def test_devices_that_pad_alike_agree_whatever_their_lengths():
    def collate(samples):
        return pad_sequence([x for x, _ in samples], True), torch.tensor([y for _, y in samples])

    def agreed(longest):
        data = td.DataLoader([(x[-longest:], y) for x, y in texts(60)], 8, collate_fn=collate)
        plan = panmesh.Plan(n=2, data="own", model="custom")
        learner, card = prepare(plan, 0, sources=Sources(data, nn.EmbeddingBag(7, 3)))
        return in_common(card.schema, learner)

    assert agreed(5) == agreed(8) == agreed(13)
