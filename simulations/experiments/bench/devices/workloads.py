"""A user's code for a whole ResNet-18 and for a LoRA on DistilBERT, with small made-up inputs.

The benchmark copies this file beside its devices, so it imports nothing of panmesh. It counts the
CPU time of training and of forward passes in the file `CLOCK`.
`python workloads.py NAME` is the plain loop; the file `plain` gets its peak and its trained bytes.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset

from peer.system.memory import peak_memory

SITE = int(os.environ.get("SITE", "0"))
CLOCK = Path(f"clock-{SITE}")
CLASSES = 4
_WORDS = 400

Loaders = tuple[DataLoader[Any], ...]
_spent = {"seconds": 0.0, "depth": 0}


@contextmanager
def _counted() -> Iterator[None]:
    began = time.thread_time()
    _spent["depth"] += 1
    try:
        yield
    finally:
        _spent["depth"] -= 1
        if not _spent["depth"] and "SITE" in os.environ:
            _spent["seconds"] += time.thread_time() - began
            with CLOCK.open("a", encoding="ascii") as file:
                file.write(f"{_spent['seconds']}\n")


class _Block(nn.Module):
    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = outputs // inputs
        self.layers = nn.Sequential(
            *_convolution(inputs, outputs, 3, stride),
            nn.ReLU(),
            *_convolution(outputs, outputs, 3, 1),
        )
        self.shortcut = nn.Sequential(*_convolution(inputs, outputs, 1, 2) * (stride - 1))

    def forward(self, x: Tensor) -> Tensor:
        return torch.relu(self.layers(x) + self.shortcut(x))


def _convolution(inputs: int, outputs: int, side: int, stride: int) -> list[nn.Module]:
    convolution = nn.Conv2d(inputs, outputs, side, stride, side // 2, bias=False)
    return [convolution, nn.BatchNorm2d(outputs)]


class ResNet(nn.Module):
    """ResNet-18 (K. He et al., "Deep residual learning for image recognition", 2016)."""

    def __init__(self) -> None:
        super().__init__()
        widths = (64, 64, 64, 128, 128, 256, 256, 512, 512)
        self.body = nn.Sequential(
            *_convolution(3, 64, 7, 2),
            nn.ReLU(),
            nn.MaxPool2d(3, 2, 1),
            *map(_Block, widths, widths[1:]),
            nn.AdaptiveAvgPool2d(1),
            nn.Flatten(),
        )
        self.head = nn.Linear(512, CLASSES)

    def forward(self, x: Tensor) -> Tensor:
        """Return the logits [m, CLASSES] of images [m, 3, height, width]."""
        with _counted():
            logits: Tensor = self.head(self.body(x))
        return logits


class Lora(nn.Module):
    """DistilBERT with random weights, of which a LoRA of rank 8 and the head are trained."""

    def __init__(self) -> None:
        from peft import LoraConfig, get_peft_model
        from transformers import DistilBertConfig, DistilBertForSequenceClassification

        super().__init__()
        base = DistilBertForSequenceClassification(DistilBertConfig(num_labels=CLASSES))
        config = LoraConfig(task_type="SEQ_CLS", r=8, target_modules=["q_lin", "v_lin"])
        self.adapted = get_peft_model(base, config)

    def forward(self, x: Tensor) -> Tensor:
        """Return the logits [m, CLASSES] of tokens [m, length]."""
        with _counted():
            logits: Tensor = self.adapted(input_ids=x).logits
        return logits


def resnet() -> nn.Module:
    """Return a ResNet-18 that is trained as a whole."""
    return ResNet()


def head() -> nn.Module:
    """Return a ResNet-18 whose body is frozen."""
    module = ResNet()
    module.body.requires_grad_(False)
    return module


def lora() -> nn.Module:
    """Return the LoRA."""
    return Lora()


def _loaders(inputs: Callable[..., Tensor], sizes: Iterable[int], site: int) -> Loaders:
    generator = torch.Generator().manual_seed(1 + site)
    labels = [torch.arange(size) % CLASSES for size in sizes]
    return tuple(DataLoader(TensorDataset(inputs(y, generator), y), 16) for y in labels)


def images() -> Loaders:
    """Return the loaders of this device's `images_of`."""
    return images_of(SITE, side=32)


def images_of(site: int, *, side: int) -> Loaders:
    """Return a site's training and test images: a class's pattern under noise."""
    patterns = torch.randn(CLASSES, 3, 4, 4, generator=torch.Generator().manual_seed(0))
    enlarged = nn.functional.interpolate(patterns, (side, side))

    def noisy(y: Tensor, generator: torch.Generator) -> Tensor:
        return 0.3 * enlarged[y] + torch.randn(len(y), 3, side, side, generator=generator)

    return _loaders(noisy, (40, 12), site)


def texts() -> Loaders:
    """Return the site's training and test tokens, of which the last tells the class."""

    def tokens(y: Tensor, generator: torch.Generator) -> Tensor:
        words = torch.randint(CLASSES + 1, _WORDS, (len(y), 2), generator=generator)
        return torch.cat([words, 1 + y[:, None]], dim=1)

    return _loaders(tokens, (20, 12), SITE)


def step(module: nn.Module, batches: Iterable[list[Tensor]], _t: int) -> None:
    """Train for one epoch: images by SGD with momentum, and tokens by AdamW."""
    with _counted():
        trained = [weights for weights in module.parameters() if weights.requires_grad]
        optimiser: torch.optim.Optimizer = torch.optim.SGD(trained, 0.003, momentum=0.9)
        if isinstance(module, Lora):
            optimiser = torch.optim.AdamW(trained, 0.0003)
        for x, y in batches:
            optimiser.zero_grad()
            torch.autograd.backward(nn.functional.cross_entropy(module(x), y))
            optimiser.step()


def _plain_loop(name: str) -> None:
    torch.set_num_threads(1)
    module = globals()[name]()
    training, test = texts() if name == "lora" else images()
    for t in range(1, 4):
        step(module.train(), training, t)
        with torch.no_grad():
            for x, _y in test:
                module.eval()(x)
    peak = peak_memory()
    size = sum(own.nbytes for own in module.parameters() if own.requires_grad)
    Path("plain").write_text(f"{peak} {size}", encoding="ascii")


if __name__ == "__main__":
    _plain_loop(sys.argv[1])
