"""The small, ordinary modules that the devices train. The shape of the samples chooses one."""

from collections.abc import Callable
from functools import partial

from device_sites import Sites, joined
from torch import nn

MakeModule = Callable[[], nn.Sequential]


def signal_classifier(channels: int, classes: int) -> nn.Sequential:
    """Return a module from signals [m, channels, time] to logits [m, classes]."""
    return nn.Sequential(
        nn.Conv1d(channels, 16, kernel_size=8, stride=4, bias=False),
        nn.BatchNorm1d(16),
        nn.ReLU(),
        nn.Conv1d(16, 32, kernel_size=3, stride=2, bias=False),
        nn.BatchNorm1d(32),
        nn.ReLU(),
        nn.AdaptiveAvgPool1d(1),
        nn.Flatten(),
        nn.Linear(32, classes),
    )


def image_classifier(classes: int) -> nn.Sequential:
    """Return a module from images [m, 1, 12, 12] to logits [m, classes]."""
    return nn.Sequential(
        nn.Conv2d(1, 8, kernel_size=4, stride=2, bias=False),
        nn.BatchNorm2d(8),
        nn.ReLU(),
        nn.Conv2d(8, 16, kernel_size=3, bias=False),
        nn.BatchNorm2d(16),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(16 * 3 * 3, classes),
    )


def next_character() -> nn.Sequential:
    """Return a module from characters [m, 8] to the logits [m, 30] of the next one."""
    return nn.Sequential(
        nn.Embedding(30, 12),
        nn.Flatten(),
        nn.Linear(8 * 12, 96),
        nn.ReLU(),
        nn.Dropout(0.3),
        nn.Linear(96, 30),
    )


def forecaster(channels: int, length: int) -> nn.Sequential:
    """Return a module from series [m, channels, length] to a later value [m, 1]."""
    return nn.Sequential(
        nn.Conv1d(channels, 12, kernel_size=4, stride=2),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(12 * (length // 2 - 1), 32),
        nn.ReLU(),
        nn.Linear(32, 1),
    )


def module_for(sites: Sites) -> MakeModule:
    """Return what makes the module of a data set. Its last layer is linear."""
    x, y = joined(site.train for site in sites.values())
    if y.is_floating_point():
        return partial(forecaster, *x.shape[1:])
    if not x.is_floating_point():
        return next_character
    classes = int(y.max()) + 1
    if x.ndim == 4:
        return partial(image_classifier, classes)
    return partial(signal_classifier, x.shape[1], classes)
