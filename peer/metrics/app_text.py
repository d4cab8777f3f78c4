"""The metrics of a Flower app in words, and the mark of scores that have chosen their models."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from peer.base.names import printable
from peer.metrics.formatting import significant
from peer.metrics.headline import Headline
from peer.metrics.rows import MetricRow

OPTIMISTIC = (
    "* The app's evaluation data have also chosen among models, so these scores are optimistic."
)
UNLIKE_FLOWER = "unlike_flower_"
"""Begins the name of a metric that marks what peers do otherwise than their app's ServerApp."""
_LOST = {
    "aggregation": "its way to combine models",
    "optimiser": "its optimiser's step after the mean",
    "weights": "its changes of the weights that it sends",
    "integers": "its mean of integer arrays",
    "sampling": "its sampling of nodes",
    "configs": "its configs that depend on replies or on the nodes",
    "stopping": "its early stopping",
    "schedule": "its configs of late rounds",
    "messages": "its other messages",
    "server": "its own Server and central evaluation",
    "unchecked": "whatever its unchecked code does",
}


def differences_note(names: Iterable[str]) -> str:
    """Return a sentence on the marks among the names of some metrics; "" if there is none."""
    kinds = [name.removeprefix(UNLIKE_FLOWER) for name in names if name.startswith(UNLIKE_FLOWER)]
    lost = "; ".join(_LOST.get(kind, printable(kind, 64)) for kind in dict.fromkeys(kinds))
    return lost and f"Unlike Flower, the peers lack what the ServerApp does: {lost}."


def mark(by_app: str | None) -> str:
    """Return what stands behind the score of a row or a summary with this `by_app`."""
    return "*" if by_app == "optimistic" else ""


def app_summary(rows: Iterable[MetricRow]) -> dict[str, str]:
    """Return the key `by_app` of a summary of the peers' last rows; nothing without an app."""
    kinds = {row.by_app for row in rows if row.by_app}
    return {"by_app": "optimistic" if "optimistic" in kinds else "fair"} if kinds else {}


def metrics_text(loss: float | None, metrics: Mapping[str, float | None]) -> str:
    """Return an app's metrics under its own names. Its `loss` is added if it has no other."""
    named = metrics if loss in metrics.values() else {"loss": loss, **metrics}
    known = {n: own for n, own in named.items() if own is not None and UNLIKE_FLOWER not in n}
    return ", ".join(f"{printable(name, 64)} {significant(own)}" for name, own in known.items())


def round_text(headline: Headline, row: MetricRow) -> str:
    """Return the scores of a round for a peer's line: the headline, and then the app's others."""
    score = headline.of(row)
    others = {name: value for name, value in row.metrics.items() if name != headline.name}
    parts = [] if score is None else [headline.text(score)]
    parts.append(metrics_text(None if row.loss == score else row.loss, others))
    text = ", ".join(filter(None, parts)) or "no scores"
    if mark(row.by_app):
        text += " (optimistic)"
    return f"{text} (unlike Flower)" if differences_note(row.metrics) else text


def summary_lines(summary: Mapping[str, Any]) -> list[str]:
    """Return the app's metrics in a run's summary, and the meaning of the mark if it has one."""
    if "by_app" not in summary:
        return []
    text = metrics_text(summary["loss_mean"], summary.get("metrics", {}))
    lines = [f"The app's metrics, as means over the peers: {text}"] if text else []
    if note := differences_note(summary.get("metrics", {})):
        lines.append(note)
    return [*lines, OPTIMISTIC] if mark(summary["by_app"]) else lines


def row_lines(last: Iterable[MetricRow | None]) -> list[str]:
    """Return the `summary_lines` of the peers' last rows."""
    rows = [row for row in last if row is not None and row.by_app]
    values: dict[str, list[float]] = {}
    for row in rows:
        for name, value in {**row.metrics, "loss": row.loss}.items():
            if value is not None:
                values.setdefault(name, []).append(value)
    means = {name: sum(own) / len(own) for name, own in values.items()}
    loss = means.pop("loss", None)
    return summary_lines({**app_summary(rows), "loss_mean": loss, "metrics": means})
