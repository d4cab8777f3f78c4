"""The time of the models from sums beside LightGBM's, on one thread and at equal test error."""

from __future__ import annotations

import importlib.util
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np

from peer.errors import UserError, pip_install
from peer.learning.blend.estimator import scores_of
from peer.masking.requests import Numbers, in_one_place
from peer.tables.common.common import common_models
from peer.tables.common.rows import FOLDS, Site
from peer.tables.common.site.summed import estimator_of
from simulations.experiments.bench.harness import Row, announce, markdown_table

SIZES = (10_000, 100_000, 1_000_000)
COLUMNS, SITES, TEST_ROWS = 20, 5, 10_000
_MOST_ROUNDS = 500


def run_trees(sizes: Sequence[int] = SIZES) -> Iterator[Row]:
    """Yield a row for each number of rows, of Friedman's first regression problem.

    Each has `rows`, the test `error` (RMSE) and processor `seconds` of five folds, the same as
    `lightgbm_error` and `lightgbm_seconds`, their `ratio`, and `growth`: the ratio to the time for
    a tenth of the rows, None unless that came before. Raises UserError without LightGBM.
    """
    from sklearn.datasets import make_friedman1
    from threadpoolctl import threadpool_limits

    if importlib.util.find_spec("lightgbm") is None:
        raise UserError("this benchmark compares with LightGBM", pip_install("lightgbm"))
    times: dict[float, float] = {}
    for rows in sizes:
        announce(f"{rows:,} rows, {COLUMNS} columns")
        made = make_friedman1(rows + TEST_ROWS, COLUMNS, noise=1.0, random_state=0)
        x, y = (((own - own.mean(axis=0)) / own.std(axis=0)).astype(np.float32) for own in made)
        fold, weight = np.arange(rows) % FOLDS, np.ones(rows)
        shares = enumerate(np.array_split(np.arange(rows), SITES))
        sites = [Site(i, x[own], y[own], fold[own], weight[own], 1) for i, own in shares]
        with threadpool_limits(1):
            began = time.process_time()
            trees = in_one_place(common_models(sites, 0, tuple(range(SITES)), 1)).trees
            times[rows] = seconds = time.process_time() - began
        assert trees is not None
        error = _rmse(scores_of(estimator_of(trees, classes=1), x[rows:])[:, 0], y[rows:])
        theirs, their_seconds = _lightgbm(x, y, fold, error)
        tenth = times.get(rows / 10)
        yield {
            "rows": rows, "error": error, "seconds": seconds,
            "lightgbm_error": theirs, "lightgbm_seconds": their_seconds,
            "ratio": seconds / their_seconds, "growth": tenth and seconds / tenth,
        }  # fmt: skip


def _lightgbm(x: Numbers, y: Numbers, fold: Numbers, wanted: float) -> tuple[float, float]:
    """Return the test error of the mean of five folds' models, and the seconds for them. They have
    LightGBM's defaults, and end at the `wanted` error; if they never reach it, at their least."""
    import lightgbm

    rows, options = len(fold), {"objective": "l2", "num_threads": 1, "verbose": -1}
    began = time.process_time()
    whole = lightgbm.Dataset(x[:rows], y[:rows], params=options).construct()
    parts = (whole.subset(np.flatnonzero(fold != k).tolist()) for k in range(FOLDS))
    models: list[Any] = [lightgbm.Booster(options, part) for part in parts]
    seconds, scores, curve = time.process_time() - began, np.zeros(len(y) - rows), []
    for t in range(_MOST_ROUNDS):
        began = time.process_time()
        for model in models:
            model.update()
        seconds += time.process_time() - began
        for model in models:
            scores += model.predict(x[rows:], t, 1, num_threads=1) / FOLDS
        curve.append((_rmse(scores, y[rows:]), seconds))
        if curve[-1][0] <= wanted:
            break
    return min(curve)


def _rmse(scores: Numbers, y: Numbers) -> float:
    return float(np.sqrt(np.square(scores - y).mean()))


def trees_table(rows: Iterable[Row]) -> str:
    """Return the rows as a Markdown table."""
    return markdown_table(
        "| rows | RMSE | s | LightGBM: RMSE | s | of LightGBM | of a tenth of the rows |",
        "| {rows:,} | {error:.4f} | {seconds:.1f} | {lightgbm_error:.4f} | {lightgbm_seconds:.1f} "
        "| {ratio:.1f} | {growth} |",
        ({**row, "growth": f"{row['growth']:.1f}" if row["growth"] else ""} for row in rows),
    )
