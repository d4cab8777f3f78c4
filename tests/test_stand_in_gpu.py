"""The stand-in for a GPU refuses what CUDA refuses. A real GPU, if there is one, must agree."""

import copy
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
from torch import nn

from tests.support.gpu import stand_in_gpu

REFUSED = {
    "sum": lambda here, there: here + there,
    "list": lambda here, there: torch.cat([there, here]),
    "view": lambda here, there: there[:2] * here[:2],
    "comparison": torch.equal,
    "layer": lambda here, there: nn.Linear(3, 1)(there),
    "input": lambda here, there: nn.Linear(3, 1).cuda()(here),
    "index": lambda here, there: here[there.long()],
    "scattered values": lambda here, there: there.__setitem__(here.long(), here),
    "number in place": lambda here, there: here.sum().add_(there.sum()),
    "numpy": lambda here, there: there.numpy(),
    "array": lambda here, there: np.asarray(there),
    "generator of the CPU": lambda here, there: there.normal_(generator=torch.Generator()),
    "generator of the GPU": lambda here, there: here.normal_(generator=torch.Generator("cuda")),
}
ON_THE_GPU = {
    "number": lambda here, there: here.sum() * there,
    "index": lambda here, there: there[here.long()],
    "copy": lambda here, there: there.copy_(here),
    "deep copy": lambda here, there: copy.deepcopy(there),
    "like": lambda here, there: torch.zeros_like(there),
    "to": lambda here, there: here.to(there).to(torch.float64),
    "as_tensor": lambda here, there: torch.as_tensor(here, device=there.device),
    "lazy layer": lambda here, there: nn.LazyLinear(1).cuda()(there),
}


@pytest.mark.parametrize("name", REFUSED)
def test_it_refuses(gpu, name):
    with pytest.raises((RuntimeError, TypeError), match="device"):
        REFUSED[name](torch.ones(3), torch.ones(3, device="cuda"))


@pytest.mark.parametrize("name", ON_THE_GPU)
def test_it_allows(gpu, name):
    here = torch.ones(3)
    result = ON_THE_GPU[name](here, here.cuda())
    assert result.is_cuda
    assert here.is_cpu
    assert result.cpu().is_cpu


def test_gradients_and_new_threads_are_on_it(gpu):
    layer = nn.Linear(3, 1).cuda()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: layer(torch.ones(3).cuda()).backward()).result()
    assert layer.weight.grad.is_cuda


def test_it_has_random_numbers_of_its_own(gpu):
    before = torch.manual_seed(1).get_state()
    drawn = torch.rand(3, device="cuda")
    assert torch.equal(torch.get_rng_state(), before)
    assert not torch.equal(torch.rand(3), drawn.cpu())
    torch.manual_seed(1)
    assert torch.equal(torch.rand(3, device="cuda"), drawn)


def test_the_lengths_of_sequences_stay_on_the_cpu(gpu):
    x = torch.ones(3, 2, 1).cuda()
    lengths = torch.tensor([3, 2])
    packed, _ = nn.GRU(1, 1).cuda()(nn.utils.rnn.pack_padded_sequence(x, lengths))
    assert [part.is_cuda for part in nn.utils.rnn.pad_packed_sequence(packed)] == [True, False]
    with pytest.raises(RuntimeError, match="CPU int64"):
        nn.utils.rnn.pack_padded_sequence(x, lengths.cuda())


def test_it_ends_with_its_block():
    count = torch.cuda.device_count()
    with stand_in_gpu():
        tensor = torch.ones(1).cuda()
    assert tensor.is_cpu
    assert torch.cuda.device_count() == count
