"""Which columns a model relies on, and how its answer follows the first few."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import numpy as np
from matplotlib.axes import Axes
from sklearn.inspection import partial_dependence, permutation_importance
from sklearn.metrics import mean_squared_error

from peer.base.progress import counted
from peer.data.dataset.dataset import Array
from peer.views.report.figures import BLUE, figure, wrapped

REPEATS, CURVES = 5, 3
MOST_ROWS, LEAST_ROWS, MOST_CELLS = 1000, 50, 20_000_000
"""[choice] Each repeat of each column reads all cells again. These bound that to about a minute."""


def importance(estimator: Any, columns: Mapping[str, Array], y: Array, positive: Any) -> Any:
    """Return by how much the squared error rises when each of the raw `columns` [m] is shuffled;
    None of too many columns. y [m] are labels as the estimator gives them, and `positive` is the
    one whose probability is drawn, if there are two."""
    if (most := min(MOST_ROWS, MOST_CELLS // (REPEATS * len(columns) ** 2))) < LEAST_ROWS:
        return None
    rows = np.random.default_rng(0).permutation(len(y))[:most]
    names = estimator.feature_names_in_.tolist()
    # Python's own dates, because numpy would turn its dates into numbers beside other columns.
    parts = [columns[name][rows] for name in names]
    parts = [own.astype(object) if own.dtype.kind == "M" else own for own in parts]
    x, classes = np.column_stack(parts), getattr(estimator, "classes_", None)
    truth = y[rows] if classes is None else y[rows, None] == classes
    predict = estimator.predict if classes is None else estimator.predict_proba
    count = REPEATS * len(names) + 1
    steps = counted(range(count), count, "shuffling columns")

    def score(_: Any, shuffled: Array, __: Any) -> float:
        next(steps, None)
        return -float(mean_squared_error(truth, predict(shuffled)))

    found = permutation_importance(
        estimator, x, truth, scoring=score, n_repeats=REPEATS, random_state=0
    )
    error = max(-score(None, x, None), 1e-12)
    order = np.argsort(-found.importances_mean, kind="stable")
    rises = [(names[at], found.importances_mean[at] / error) for at in order]
    drawn = [at for at in order[:CURVES] if found.importances_mean[at] > 0]
    drawn = [at for at in drawn if columns[names[at]].dtype.kind != "M"]
    curves = [
        _curve(estimator, x, at, names[at], positive)
        for at in drawn
        if classes is None or len(classes) == 2
    ]
    return {"rows": len(rows), "rises": rises, "curves": curves}


def _curve(estimator: Any, x: Array, at: int, name: str, positive: Any) -> dict[str, str]:
    """Return the figure of the mean answer for rows x [m, columns] by the value of a column."""
    cells = [cell for cell in x[:, at].tolist() if cell is not None and cell == cell]  # noqa: PLR0124
    if is_text := isinstance(cells[0], str):
        values = np.array(sorted(cell for cell, _ in Counter(cells).most_common(8)), dtype=object)
    else:
        values = np.unique(np.quantile(cells, np.linspace(0.05, 0.95, 12), method="nearest"))
    found = partial_dependence(estimator, x, [int(at)], custom_values={int(at): values})
    mean, answer = found.average[0], "mean prediction"
    if positive is not None:
        mean = 100 * (mean if positive == estimator.classes_[1] else 1 - mean)
        answer = f"mean probability of '{positive}', %"
    if not is_text:
        return figure(lambda axes: axes.plot(values, mean, "o-", color=BLUE), name, answer, 2.8)
    ticks = [wrapped(value[:24], 14) for value in values]

    def bars(axes: Axes) -> None:
        if np.ptp(mean) >= np.abs(mean).max() / 100 or positive is not None:
            axes.barh(range(len(mean)), mean, tick_label=ticks, color=BLUE)
            return
        # Bars start at 0, and would all look alike.
        axes.plot(mean, range(len(mean)), "o", color=BLUE)
        axes.set_yticks(range(len(mean)), ticks)
        axes.margins(0.15)

    return figure(bars, answer, name, 2.8)
