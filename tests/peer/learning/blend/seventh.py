"""A seventh candidate. `python -m` of this module runs a command of panmesh that has it."""

import runpy
import sys
from typing import Any, NamedTuple

import numpy as np

from peer.learning.blend.candidates import CANDIDATES, EstimatorCandidate
from peer.tables.models.estimators import RECIPES, Recipe


class Squares(NamedTuple):
    """Least squares on the inputs and their squares; `weight` [2 inputs + 1, k]."""

    weight: Any

    def scores(self, x, xp):
        inputs = x.shape[1]
        z = x @ self.weight[:inputs] + (x * x) @ self.weight[inputs:-1] + self.weight[-1]
        return z if z.shape[1] == 1 else xp.exp(4 * z) / xp.exp(4 * z).sum(1)[:, None]

    def check(self, inputs, k):
        if self.weight.shape != (2 * inputs + 1, k):
            raise ValueError("squares of another shape")


def fit_squares(_plan, _index, data):
    x, y = data.train_x.astype(np.float64), data.train_y
    terms = np.column_stack([x, x * x, np.ones(len(x))])
    targets = y[:, None] if y.dtype.kind == "f" else np.eye(data.classes)[y]
    return Squares(np.linalg.solve(terms.T @ terms + np.eye(terms.shape[1]), terms.T @ targets))


SQUARES = EstimatorCandidate()
RECIPE = Recipe(Squares, fit_squares)

if __name__ == "__main__":
    CANDIDATES["squares"] = SQUARES
    RECIPES["squares"] = RECIPE
    runpy.run_module(sys.argv.pop(1), run_name="__main__")
