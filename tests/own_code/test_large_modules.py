"""A large frozen base is built once, is held once in its own type, and runs once for a blend."""

import re
from collections import Counter

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.base.home import Home
from peer.cli import needs_findings
from peer.cli.doctor import check_data
from peer.compute.factories import MOST_WEIGHTS, instantiate, load_factory
from peer.errors import UserError
from peer.joining.preview import Preview
from peer.learning.blend.blend import shares_of
from peer.network.security.identity import KEY_FILE, IdentityKey
from tests.own_code.opaque.test_commands import doctor

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

CALLS = Counter()
WORDS = 70_000
BASE = 4 * WORDS * 128
"""Bytes of the frozen base in float32."""


class Body(nn.Module):
    def __init__(self, dtype):
        super().__init__()
        self.words = nn.Embedding(WORDS, 128, dtype=dtype).requires_grad_(False)
        self.norm = nn.BatchNorm1d(128, momentum=0.0, affine=False)  # it only counts its batches

    def forward(self, x):
        CALLS["body"] += 1
        return self.norm(self.words(x).float().mean(1))


class Net(nn.Module):
    def __init__(self, dtype):
        super().__init__()
        CALLS["built"] += 1
        self.body = Body(dtype)
        self.head = nn.Linear(128, 2)

    def forward(self, x):
        return self.head(self.body(x))


def net():
    return Net(torch.float32)


def narrow_net():
    return Net(torch.bfloat16)


def loaders(site):
    """Each site shifts the border between the classes, so that a blend pays."""
    generator = torch.Generator().manual_seed(site)
    x = torch.randint(0, 30, (2, 60, 3), generator=generator)
    y = (x.float().mean(2) > 11 + 3 * site).long()
    return tuple(DataLoader(TensorDataset(*own), 16) for own in zip(x, y, strict=True))


def step(module, batches, _):
    optimiser = torch.optim.SGD(module.head.parameters(), 0.1)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def evaluate(module, batches):
    return {"accuracy": torch.cat([module(x).argmax(1) == y for x, y in batches])}


def simulated(factory, **code):
    sites = {f"site-{site}": loaders(site) for site in range(3)}
    return panmesh.simulate_sites(sites, model=factory, methods="auto", rounds=4, **code)


def test_modules_of_one_device_share_their_base_and_nothing_else():
    CALLS.clear()
    with Home().in_use():
        first, second = (instantiate(load_factory(net), (3,), 2, seed=0) for _ in range(2))
        assert CALLS["built"] == 1
        assert first.body.words.weight.data_ptr() == second.body.words.weight.data_ptr()
        assert first.head.weight.data_ptr() != second.head.weight.data_ptr()
        fresh = first.body.words.weight.clone()
        first.body.words.weight.data += 1
        after_a_change = instantiate(load_factory(net), (3,), 2, seed=0)
    assert torch.equal(after_a_change.body.words.weight, fresh)


def test_a_module_whose_hook_has_captured_it_is_built_anew():
    def hooked():
        module = net()
        module.register_forward_hook(lambda _, __, output: output + module.head.bias)
        return module

    with Home().in_use():
        first, second = (instantiate(load_factory(hooked), (3,), 2, seed=0) for _ in range(2))
    x = torch.arange(6).reshape(2, 3)
    before = second(x)
    first.head.bias.data += 1
    assert torch.equal(second(x), before)


@pytest.mark.release
@pytest.mark.parametrize("code", [{}, {"train": step}, {"train": step, "evaluate": evaluate}])
def test_a_base_in_bfloat16_stays_so(code):
    network = simulated(narrow_net, **code).models["site-0"].network()
    assert network.body.words.weight.dtype == torch.bfloat16
    assert network.head.weight.dtype == torch.float32


@pytest.mark.release
def test_a_blend_runs_and_exports_its_body_once(tmp_path):
    models = simulated(net).models.values()
    model = max(models, key=lambda own: len(shares_of(own.checkpoint.local)))
    assert len(shares_of(model.checkpoint.local)) > 1
    x = torch.randint(0, 30, (5, 3))
    model.predict(x)
    CALLS.clear()
    scores = model.scores(x)
    assert CALLS == {"body": 1}
    np.testing.assert_allclose(scores, model.module()(x).softmax(1).detach(), atol=1e-5)
    for name in ("model.pt2", "model.safetensors"):
        model.export(tmp_path / name)
        assert BASE < (tmp_path / name).stat().st_size < 1.1 * BASE


class Moody(nn.Module):
    """It is large, and only inputs far from those of its training change it."""

    def __init__(self):
        super().__init__()
        self.words = nn.EmbeddingBag(3000, 128)
        self.head = nn.Linear(128, 2)
        self.register_buffer("shift", torch.zeros(2))

    def forward(self, x):
        logits = self.head(self.words(x)) + self.shift
        if x.max() >= 2000:
            self.shift[0] += 5
        return logits


@pytest.mark.ci("code1")
@pytest.mark.parametrize("code", [{}, {"train": step, "evaluate": evaluate}])
def test_a_loaded_model_carries_nothing_over_from_a_later_call(code):
    model = simulated(Moody, **code).models["site-0"]
    answer = model.predict if code else model.scores
    usual = torch.arange(6).reshape(2, 3)
    first = answer(usual)
    answer(usual + 2000)
    np.testing.assert_allclose(answer(usual), first, atol=1e-6)


def test_a_model_above_the_largest_is_refused_when_it_is_built():
    def huge():
        return nn.Embedding(MOST_WEIGHTS + 1, 1, device="meta")

    with pytest.raises(UserError, match="the most is 4,000,000,000"):
        instantiate(load_factory(huge), (3,), 2, seed=0)


@pytest.mark.parametrize("free", [0, 2**40])
def test_doctor_estimates_the_needs_and_warns_of_too_little_memory(tmp_path, monkeypatch, free):
    monkeypatch.setattr(needs_findings, "free_memory", lambda: free)
    monkeypatch.setattr("peer.runtime.start.needs.peak_memory", lambda: 2**36)
    plan = panmesh.Plan(n=4, model="custom", data="own", method="auto", until="open", pace=600)
    code = {"model": f"{__name__}:net", "data": f"{__name__}:loaders(0)"}
    code, printed = doctor(tmp_path, plan, **code, train=None, evaluate=None)
    assert code == 0
    for start in ("memory", "storage", "traffic", "time"):
        assert re.search(rf"{start}: about \d", printed), printed
    assert ("take smaller batches" in printed) == (not free)


@pytest.mark.parametrize("until", [None, "open"])
def test_doctor_gives_figures_of_a_day_only_if_rounds_follow_the_first_model(tmp_path, until):
    plan = panmesh.Plan(n=4, model="custom", data="own", method="auto", until=until, pace=10)
    given = {"model": f"{__name__}:net", "data": f"{__name__}:loaders(0)"}
    _, printed = doctor(tmp_path, plan, **given, train=None, evaluate=None)
    assert "until the first model" in printed
    assert ("written a day" in printed) == bool(until)


def test_doctor_counts_a_device_once_before_and_after_it_has_joined(tmp_path):
    plan = panmesh.Plan(n=0, model="custom", data="own", method="auto", until="open", pace=10)
    code = {"model": f"{__name__}:net", "data": f"{__name__}:loaders(0)"}
    settings = panmesh.PeerSettings(state=tmp_path, **code)
    own = IdentityKey.generate()
    own.save(tmp_path / KEY_FILE)

    def traffic(members):
        preview = Preview(plan=plan.to_toml(), members=dict.fromkeys(members, "name"))
        (text,) = [line.text for line in check_data(settings, preview) if line.check == "traffic"]
        return text

    others = ["a" * 32, "b" * 32]
    before = traffic(others)
    assert before.endswith("in a federation of 3")
    assert traffic([*others, own.peer]) == before


def test_doctor_counts_the_final_file_and_warns_of_a_cap_on_bytes(tmp_path):
    plan = panmesh.Plan(n=4, model="custom", data="own", method="random", rounds=5000)
    given = {"model": f"{__name__}:net", "data": f"{__name__}:loaders(0)", "daily-bytes": "1MB"}
    _, printed = doctor(tmp_path, plan, **given, train=None, evaluate=None)
    assert 1e6 * float(re.search(r"storage: about (\S+) MB", printed)[1]) == pytest.approx(
        BASE, 0.1
    )
    assert "warning traffic" in printed
