"""How good a model is on the held-out samples, beside the rule that always gives one answer."""

from __future__ import annotations

from typing import Any

import numpy as np
from matplotlib.axes import Axes
from matplotlib.ticker import MaxNLocator
from sklearn import metrics
from sklearn.calibration import CalibrationDisplay

from peer.data.dataset.dataset import Array
from peer.views.report.figures import BLUE, figure, wrapped

MOST_CLASSES = 8
"""[choice] Classes whose confusion a phone can show. The rarest of more are shown as one."""


def of_classes(y: Array, answers: Array, shares: Array, train: Array, names: list[str]) -> Any:
    """Return the figures of a model's `answers` [m] and probabilities [m, classes] for class
    numbers y [m]. `train` [n] are those of the training rows. Of two classes, the second is the
    positive one."""
    usual = int(np.bincount(train).argmax())
    counts = np.bincount(np.concatenate([y, answers]))
    shown = np.flatnonzero(counts) if len(names) > 2 else np.arange(2)
    if has_rest := len(shown) > MOST_CLASSES:
        shown = np.sort(np.argsort(-counts, kind="stable")[: MOST_CLASSES - 1])
    labels = [*shown, *[-1] * has_rest]
    titles = [*(names[at] for at in shown), *["all others"] * has_rest]
    merged = [np.where(np.isin(own, shown), own, -1) for own in (y, answers)]
    matrix = metrics.confusion_matrix(*merged, labels=labels)

    def confusion(axes: Axes) -> None:
        ticks = [wrapped(title if len(titles) < 5 else title[:20], 12) for title in titles]
        metrics.ConfusionMatrixDisplay(matrix, display_labels=ticks).plot(
            ax=axes, cmap="Blues", colorbar=False, values_format="d",
            xticks_rotation="horizontal" if len(titles) < 3 else "vertical",
            text_kw={"fontsize": 13 if len(titles) < 5 else 7},
        )  # fmt: skip

    is_binary = len(names) == 2
    event = f"'{names[1]}'" if is_binary else "a right answer"
    truth = y == (1 if is_binary else answers)
    chance = (shares[:, 1] if is_binary else shares[np.arange(len(y)), answers]).clip(0, 1)

    def calibration(axes: Axes) -> None:
        bins = int(np.clip(len(y) // 15, 2, 10))
        CalibrationDisplay.from_predictions(
            truth, chance, n_bins=bins, strategy="quantile", ax=axes, color=BLUE, name="the model"
        )
        axes.legend().remove()

    return {
        "accuracy": metrics.accuracy_score(y, answers),
        "usual": names[usual],
        "trivial": np.mean(y == usual),
        "classes": [
            (names[c], (y == c).sum(), (answers == c).sum(), matrix[at, at])
            for at, c in enumerate(shown)
        ],
        "confusion": figure(confusion, "the model's answer", "the true class"),
        "calibration": figure(calibration, f"stated probability of {event}", "true share"),
    }


def of_numbers(y: Array, predicted: Array, train: Array, label: str) -> Any:
    """Return the figures of predictions [m] for labels y [m]; `train` [n] are those of training."""
    errors, usual = predicted - y, np.full(len(y), np.mean(train))

    def scatter(axes: Axes) -> None:
        metrics.PredictionErrorDisplay.from_predictions(
            y, predicted, kind="actual_vs_predicted", ax=axes, random_state=0,
            scatter_kwargs={"color": BLUE, "s": 12, "alpha": 0.5},
        )  # fmt: skip
        for axis in (axes.xaxis, axes.yaxis):
            axis.set_major_locator(MaxNLocator(4, steps=[1, 2, 5, 10]))

    def histogram(axes: Axes) -> None:
        axes.hist(errors, int(np.clip(len(y) ** 0.5, 5, 30)), color=BLUE)
        axes.axvline(0, color="black", linestyle="--")
        axes.locator_params(nbins=4)

    return {
        "error": metrics.mean_absolute_error(y, predicted),
        "usual": usual[0],
        "trivial": metrics.mean_absolute_error(y, usual),
        "most": np.quantile(np.abs(errors), 0.9),
        "bias": errors.mean(),
        "scatter": figure(scatter, f"predicted {label}", f"true {label}"),
        "histogram": figure(histogram, "prediction minus true value", "test rows"),
    }
