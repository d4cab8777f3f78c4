"""Apple's GPU, on the stand-in. It has no float64, and random numbers of its own."""

import pytest
import torch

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
