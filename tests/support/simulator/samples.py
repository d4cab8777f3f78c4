"""The arrays of simulated devices with a module of their own. They hold the rows of `tables`."""

import os
from pathlib import Path
from typing import NamedTuple

import numpy as np

from tests.support.simulator import tables

OWN_CODE = "tests.support.simulator.own_code"
FORMS = ("npz", "function", "dataset")
CLASSES = ("ill", "well", tables.NEW_CLASS)
"""The labels of the class numbers 0, 1 and 2."""


class Code(NamedTuple):
    """What a process finds when it imports `OWN_CODE`."""

    width: int = 6  # of a layer of the module
    has_other_bits: bool = False  # its initial weights are those of another processor
    is_mirrored: bool = False  # it has the same tensors, but reads its inputs backwards
    has_frozen_layer: bool = False
    samples: Path | None = None  # the file that its data function reads


class Samples(NamedTuple):
    x: np.ndarray
    y: np.ndarray


def samples_of(rows, *, are_signals):
    """Return inputs [m, 3], or signals [m, 2, 3], which get no common models."""
    x = np.array([[row[column] for column in tables.COLUMNS] for row in rows], dtype=np.float32)
    y = np.array([CLASSES.index(row[tables.LABEL]) for row in rows])
    x = (x - 70) / 10
    return Samples(np.stack([x, -x], axis=1) if are_signals else x, y)


def write(path, samples):
    with path.open("wb") as file:
        np.savez(file, x=samples.x, y=samples.y)
        file.flush()
        os.fsync(file.fileno())  # which gives it the virtual time
