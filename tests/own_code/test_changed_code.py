"""A stored model loads with code that computes the same, and with no other."""

import json
import os
import pickle
import subprocess
import sys
from functools import partial

import numpy as np
import pytest
import torch
from safetensors import safe_open
from safetensors.numpy import load_file, save_file
from torch import nn
from torch.nn.functional import dropout, gelu, leaky_relu, relu, relu6
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence

import panmesh
from panmesh import UserError, load_model
from peer.storage.checkpoint import usable_checkpoint
from tests.own_code.made_up import Calls, clouds, federated, loaders
from tests.support import hosted

pytestmark = pytest.mark.ci
OTHER_CODE = "was trained with other code"


class Signals(nn.Module):
    """Its arguments stand for edits of the code. The residual branch begins switched off."""

    def __init__(self, *, act=relu, before=None, after=None, branch=relu, rate=0.1, gain=1.0):
        super().__init__()
        self.act, self.before, self.after, self.branch, self.rate = act, before, after, branch, rate
        self.first = nn.Linear(6, 12)
        self.norm = nn.BatchNorm1d(12)
        self.side = nn.Linear(12, 12)
        self.gate = nn.Parameter(torch.zeros(12))
        self.last = nn.Linear(12, 3)
        with torch.no_grad():
            self.first.weight *= gain

    def forward(self, x):
        x = x if self.before is None else self.before(x)
        hidden = self.act(self.norm(self.first(x.flatten(1))))
        hidden = hidden + self.gate * self.branch(self.side(hidden))
        logits = self.last(dropout(hidden, self.rate, self.training))
        return logits if self.after is None else self.after(logits)


def only_small(x):
    assert x.abs().max() < 50
    return x


CHANGED = {
    "mirrored": {"before": lambda x: x.flip(-1)},
    "scaled": {"before": lambda x: x / 255},
    "shifted a little": {"before": lambda x: x + 0.01},
    "clipped": {"before": lambda x: x.clamp(-10, 10)},
    "gelu": {"act": gelu},
    "leaky": {"act": leaky_relu},
    "relu6": {"act": relu6},
    "behind a gate": {"branch": torch.tanh},
    "temperature": {"after": lambda logits: logits / 1.1},
    "classes swapped": {"after": lambda logits: logits[:, [1, 0, 2]]},
    "softmax": {"after": lambda logits: logits.softmax(1)},
    "failing": {"after": lambda logits: logits.mistyped},
}
HARMLESS = {
    "as it was": {},
    "dropout": {"rate": 0.5},
    "initial weights": {"gain": 3.0},
    "other rounding": {"before": lambda x: x / 3 * 3, "act": lambda x: (x + x.abs()) / 2},
    "a check of the inputs": {"before": only_small},
    "a further output": {"after": lambda logits: (logits, logits.sum(1))},
}


def run_on(folder, sites, model, **training):
    plan = {"n": 2, "rounds": 3, "method": "random", "model": "custom", "data": "own"}
    plan["training"] = {"batch": 20} | training
    return hosted.run(plan, data=list(sites.values()), model=model, state=folder)


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """A finished state, its export, and a state that has only the network of some round."""
    folder = tmp_path_factory.mktemp("stores")
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        sites = loaders(clouds)
    state = run_on(folder / "finished", sites, Signals)[0].state
    load_model(state, model=Signals).export(folder / "model.safetensors")
    unfinished = run_on(folder / "unfinished", sites, Signals)[0].state
    (unfinished / "checkpoint-1.safetensors").unlink()
    assert usable_checkpoint(unfinished).t == 2
    return {"state": state, "export": folder / "model.safetensors", "unfinished": unfinished}


@pytest.mark.parametrize("store", ["state", "export", "unfinished"])
@pytest.mark.parametrize("edit", CHANGED)
def test_changed_code_is_refused(stores, store, edit):
    with pytest.raises(UserError, match=OTHER_CODE):
        load_model(stores[store], model=partial(Signals, **CHANGED[edit]))


@pytest.mark.parametrize("store", ["state", "export", "unfinished"])
@pytest.mark.parametrize("edit", HARMLESS)
def test_code_that_computes_the_same_loads(stores, store, edit):
    x, _ = clouds(20)
    edited = load_model(stores[store], model=partial(Signals, **HARMLESS[edit]))
    expected = load_model(stores[store], model=Signals).scores(x)
    np.testing.assert_allclose(edited.scores(x), expected, atol=1e-5)


def test_code_that_takes_no_made_up_input_any_more_is_refused_for_that(stores):
    with pytest.raises(UserError, match="raises an error for made-up inputs"):
        load_model(stores["export"], model=partial(Signals, **CHANGED["failing"]))


def test_a_pickle_is_refused_after_an_edit(stores, monkeypatch):
    stored = pickle.dumps(load_model(stores["state"]))
    assert pickle.loads(stored).checkpoint.t == 3
    forward = Signals.forward
    monkeypatch.setattr(Signals, "forward", lambda net, x: forward(net, -x))
    with pytest.raises(UserError, match=OTHER_CODE):
        pickle.loads(stored)


def test_no_sample_enters_a_probe(stores, tmp_path):
    others = run_on(tmp_path, loaders(partial(clouds, spread=3.0), train=90), Signals)
    ours = usable_checkpoint(stores["state"]).probes
    theirs = usable_checkpoint(others[1].state).probes
    assert ours.of_code == theirs.of_code

    seen = []
    for store in (stores["state"], others[1].state):
        seen.append(inputs := [])
        load_model(store, model=partial(Signals, before=lambda x, to=inputs: to.append(x) or x))
    assert seen[0]
    torch.testing.assert_close(*seen, rtol=0, atol=0)


def test_an_export_cannot_ask_for_a_huge_input(stores, tmp_path):
    with safe_open(stores["export"], "numpy") as file:
        marks = file.metadata()
    probe = json.loads(marks["probe"])
    probe["input"]["shapes"] = [[100_000, 100_000]]
    huge = tmp_path / "huge.safetensors"
    save_file(load_file(stores["export"]), huge, marks | {"probe": json.dumps(probe)})
    with pytest.raises(UserError, match="not a safetensors file of peer export"):
        load_model(huge, model=Signals)


def padded(samples):
    samples = sorted(samples, key=lambda sample: -len(sample[0]))
    tokens = [own for own, _ in samples]
    lengths = torch.tensor([len(own) for own in tokens])
    return pad_sequence(tokens, batch_first=True), lengths, torch.tensor([y for _, y in samples])


def texts(count, longest=12):
    tokens = [torch.randint(1, 7, (3 + number % (longest - 2),)) for number in range(count)]
    return [(own, int(own[-1]) % 3) for own in tokens]


def recurrent(*, reads_padding=False, longest=None):
    def forward(embedding, cell, last, tokens, lengths):
        steps = embedding(tokens)
        lengths = lengths if longest is None else lengths.clamp(max=longest)
        if not reads_padding:
            steps = pack_padded_sequence(steps, lengths, batch_first=True)
        return last(cell(steps)[1][0])

    return Calls(forward, nn.Embedding(7, 4), nn.GRU(4, 6, batch_first=True), nn.Linear(6, 3))


def test_sites_with_texts_of_other_lengths_have_one_probe_of_their_code(tmp_path):
    short, long = (loaders(partial(texts, longest=own), collate_fn=padded) for own in (8, 14))
    results = run_on(tmp_path, {"a": short["north"], "b": long["north"]}, recurrent)
    first, second = (usable_checkpoint(result.state).probes.of_code for result in results)
    assert first == second
    load_model(results[0].state, model=recurrent)
    for edit in ({"reads_padding": True}, {"longest": 10}):
        with pytest.raises(UserError, match=OTHER_CODE):
            load_model(results[0].state, model=partial(recurrent, **edit))


def gauge(*, centre=1013, scale=10, most=None):
    def forward(first, last, x):
        x = (x.flatten(1) - centre) / scale
        return last(first(x if most is None else x.clamp(-most, most)).tanh())

    return Calls(forward, nn.Linear(6, 8), nn.Linear(8, 3))


@pytest.mark.ci("1013-10-None", "101325-900-5", "-70-4-None", "0-0.001-5")
@pytest.mark.parametrize("most", [None, 5])
@pytest.mark.parametrize(("centre", "scale"), [(1013, 10), (101_325, 900), (-70, 4), (0, 1e-3)])
def test_a_module_that_scales_raw_readings_is_probed_near_them(tmp_path, centre, scale, most):
    def readings(count):
        x, y = clouds(count)
        return x * scale + centre, y

    trained = partial(gauge, centre=centre, scale=scale, most=most)
    export = tmp_path / "model.safetensors"
    federated(loaders(readings), trained, rounds=2).models["north"].export(export)
    load_model(export, model=trained)
    for edit in ({"centre": centre - scale}, {"scale": 2 * scale}):
        with pytest.raises(UserError, match=OTHER_CODE):
            load_model(export, model=partial(trained, **edit))


def test_one_channel_is_probed_beside_others_of_another_unit(tmp_path):
    centres = torch.tensor([101_325, 20, 50, 3.3, 0, 0])
    scales = torch.tensor([900, 5, 15, 0.1, 1, 1])

    def readings(count):
        x, y = clouds(count, shape=(6,))
        return x * scales + centres, y

    def station(most_humid=np.inf):
        def forward(first, last, x):
            x = torch.column_stack([x[:, :2], x[:, 2].clamp(max=most_humid), x[:, 3:]])
            return last(first((x - centres) / scales).tanh())

        return Calls(forward, nn.Linear(6, 8), nn.Linear(8, 3))

    export = tmp_path / "model.safetensors"
    federated(loaders(readings), station, rounds=2).models["north"].export(export)
    load_model(export, model=station)
    with pytest.raises(UserError, match=OTHER_CODE):
        load_model(export, model=partial(station, 50))


def bag_of_words(keeps=lambda tokens: tokens >= 0):
    def forward(embedding, last, tokens):
        return last((embedding(tokens) * keeps(tokens)[..., None]).mean(1))

    return Calls(forward, nn.Embedding(1000, 4), nn.Linear(4, 3))


def test_the_whole_vocabulary_is_probed(tmp_path):
    def words(count):
        tokens = torch.randint(1000, (count, 5))
        return tokens, tokens[:, 0] % 3

    export = tmp_path / "model.safetensors"
    federated(loaders(words), bag_of_words, rounds=1).models["north"].export(export)
    for keeps in (lambda x: x != 0, lambda x: x != 1, lambda x: x != 999, lambda x: x < 500):
        with pytest.raises(UserError, match=OTHER_CODE):
            load_model(export, model=partial(bag_of_words, keeps))


def test_personal_layers_are_probed_with_the_shared_ones(tmp_path):
    state = run_on(tmp_path, loaders(clouds), Signals, personal=["head"])[0].state
    load_model(state, model=Signals).export(tmp_path / "model.safetensors")
    for store in (state, tmp_path / "model.safetensors"):
        assert load_model(store, model=Signals).checkpoint.t == 3
        with pytest.raises(UserError, match=OTHER_CODE):
            load_model(store, model=partial(Signals, act=gelu))


def test_a_module_that_draws_noise_is_the_same_code_each_time(tmp_path):
    noisy = partial(Signals, before=lambda x: x + 0.1 * torch.randn_like(x))
    federated(loaders(clouds), noisy).models["north"].export(tmp_path / "model.safetensors")
    torch.manual_seed(5)
    load_model(tmp_path / "model.safetensors", model=noisy)
    with pytest.raises(UserError, match=OTHER_CODE):
        load_model(tmp_path / "model.safetensors", model=Signals)


def test_a_module_that_takes_only_real_samples_says_so(tmp_path):
    def of_unit_length(x):
        assert torch.allclose(x.flatten(1).norm(dim=1), torch.ones(len(x)))
        return x

    def directions(count):
        x, y = clouds(count)
        return x / x.flatten(1).norm(dim=1)[:, None, None], y

    picky = partial(Signals, before=of_unit_length)
    with pytest.warns(panmesh.PanmeshWarning, match="takes no made-up input"):
        state = run_on(tmp_path, loaders(directions), picky)[0].state
    assert len(load_model(state, model=picky).predict(directions(4)[0])) == 4


class Deep(nn.Module):
    """Convolutions, attention and a recurrence, which all have kernels for each processor."""

    def __init__(self):
        super().__init__()
        self.convolutions = nn.Sequential(nn.Conv1d(2, 32, 3))
        for _ in range(8):
            block = [nn.Conv1d(32, 32, 3, padding=1), nn.BatchNorm1d(32), nn.GELU()]
            self.convolutions.extend(block)
        self.attention = nn.TransformerEncoderLayer(32, 4, 64, batch_first=True)
        self.cell = nn.LSTM(32, 16, batch_first=True)
        self.last = nn.Linear(16, 3)
        self.register_buffer("waves", torch.randn(24, 24), persistent=False)

    def forward(self, x):
        steps = self.attention(self.convolutions((x @ self.waves).cos()).transpose(1, 2))
        return self.last(self.cell(steps)[0].mean(1))


@pytest.mark.release
@pytest.mark.cold
def test_the_rounding_of_another_processor_is_no_other_code(tmp_path):
    sites = loaders(partial(clouds, shape=(2, 24)), train=40, test=20)
    finished, unfinished = (result.state for result in run_on(tmp_path, sites, Deep))
    (unfinished / "checkpoint-1.safetensors").unlink()
    load_model(finished).export(export := tmp_path / "model.safetensors")
    plain = {
        "ATEN_CPU_CAPABILITY": "default",
        "ONEDNN_MAX_CPU_ISA": "SSE41",
        "MKL_ENABLE_INSTRUCTIONS": "SSE4_2",
    }
    program = (
        f"import panmesh, sys; from {__name__} import Deep\n"
        "print([panmesh.load_model(own, model=Deep).checkpoint.t for own in sys.argv[1:]])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, finished, unfinished, export],
        env=os.environ | plain,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.strip() == "[3, 2, 3]", done.stderr
