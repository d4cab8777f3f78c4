"""The small, ordinary modules that the devices train."""

from collections.abc import Callable

from torch import nn


def signal_classifier(channels: int, classes: int) -> nn.Module:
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


def next_character() -> nn.Module:
    """Return a module from characters [m, 8] to the logits [m, 30] of the next one."""
    return nn.Sequential(
        nn.Embedding(30, 12),
        nn.Flatten(),
        nn.Linear(8 * 12, 96),
        nn.ReLU(),
        nn.Dropout(0.3),
        nn.Linear(96, 30),
    )


def next_hour() -> nn.Module:
    """Return a module from days [m, 3, 24] to the load [m, 1] of the next hour."""
    return nn.Sequential(
        nn.Conv1d(3, 12, kernel_size=4, stride=2),
        nn.ReLU(),
        nn.Flatten(),
        nn.Linear(12 * 11, 32),
        nn.ReLU(),
        nn.Linear(32, 1),
    )


def sports_classifier() -> nn.Module:
    return signal_classifier(channels=6, classes=19)


def digit_classifier() -> nn.Module:
    return signal_classifier(channels=20, classes=10)


MODULES: dict[str, Callable[[], nn.Module]] = {
    "sports": sports_classifier,
    "speech": digit_classifier,
    "roles": next_character,
    "homes": next_hour,
    "swapped": digit_classifier,
}
