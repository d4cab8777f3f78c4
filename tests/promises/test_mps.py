"""What real GPUs refuse, on the stand-in: Apple's has no float64, and CUDA no second chance."""

import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from tests.promises import habits, task
from tests.promises.columns import Column
from tests.support.gpu import stand_in_gpu

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore")]


class Dropping(habits.Watching):
    def layers(self):
        return super().layers().insert(2, torch.nn.Dropout(0.2))


@pytest.mark.ci("module", "both", "lightning")
@pytest.mark.parametrize("kind", ["module", "step", "evaluate", "both", "lightning"])
def test_it_trains_there_and_repeats(kind):
    told = []
    with stand_in_gpu("mps") as gpu:
        for seed in range(2):
            torch.mps.manual_seed(seed)
            column = Column(kind, has_validation=True)
            program = column.program(Dropping(), task.alike_sites(), device="mps")
            result, _ = program.simulate("auto", 2)
            assert program.parts.places == {"mps"}
            assert result.told == pytest.approx(result.loaded, abs=0.011)
            told.append(result.outputs)
    assert "backward" in gpu.calls
    torch.testing.assert_close(*told)


class ByScanner(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.scanners, self.head = torch.nn.Embedding(3, 4), torch.nn.Linear(4, 5)

    def forward(self, x, scanner):
        return self.head(x.cuda() + self.scanners(scanner.to("cuda")))


def test_a_wrong_guess_at_a_batch_never_reaches_cuda():
    def train(module, loader, t):
        optimiser = torch.optim.SGD(module.parameters(), 0.1)
        for x, y, scanner in loader:
            torch.nn.functional.cross_entropy(module(x, scanner), y.cuda()).backward()
            optimiser.step()

    def loader(count):
        parts = torch.rand(count, 4), torch.arange(count).flip(0) % 5, torch.arange(count) % 3
        return DataLoader(TensorDataset(*parts), batch_size=16)

    sites = {name: (loader(50), loader(25)) for name in "ab"}
    with stand_in_gpu() as gpu:
        panmesh.simulate_sites(
            sites, model=ByScanner, train=train, methods="fedavg", rounds=1, device="cuda"
        )
        assert "backward" in gpu.calls
        for index in 3, 0:
            with pytest.raises(RuntimeError, match="device-side assert"):
                ByScanner().cuda()(torch.rand(1, 4), torch.tensor([index]))
