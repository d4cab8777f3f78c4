"""Which GPU counts as one, and what stays of a program's settings and generators."""

import pytest
import torch

from peer.compute.device import find_device
from peer.compute.seeding import seed_torch, torch_generators_kept
from peer.compute.surroundings import plain_torch
from peer.errors import UserError
from tests.support.torch_settings import SETTINGS, current_settings


@pytest.mark.parametrize(("is_built", "told"), [(True, "driver"), (False, "built without CUDA")])
def test_a_gpu_that_cuda_cannot_use_is_none(monkeypatch, is_built, told):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: int(is_built))
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.backends.cuda, "is_built", lambda: is_built)
    assert find_device("auto").type == "cpu"
    with pytest.raises(UserError, match=told):
        find_device("cuda")


@pytest.mark.parametrize("name", SETTINGS)
def test_a_setting_stays_outside_and_comes_back_after_an_error(gpu, name):
    plain = current_settings()
    with SETTINGS[name]():
        own = current_settings()
        assert own != plain
        with pytest.raises(KeyError), plain_torch():
            assert current_settings() == plain
            raise KeyError
        assert current_settings() == own


def test_blocks_of_two_threads_may_end_in_any_order():
    first, second = plain_torch(), plain_torch()
    with SETTINGS["float64"]():
        first.__enter__()
        second.__enter__()
        first.__exit__(None, None, None)
        assert torch.get_default_dtype() == torch.float32
        second.__exit__(None, None, None)
        assert torch.get_default_dtype() == torch.float64


@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_what_is_seeded_is_put_back(gpu, device):
    inside, outside = set(), set()
    for _ in range(2):
        with torch_generators_kept():
            seed_torch(1)
            inside.add(torch.rand(1, device=device).item())
        outside.add(torch.rand(1, device=device).item())
    assert (len(inside), len(outside)) == (1, 2)
