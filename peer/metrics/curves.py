"""The figures of a run over its rounds, and what they say about the number of rounds."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean, stdev
from typing import Final, NamedTuple

from peer.base.names import printable
from peer.metrics.formatting import significant
from peer.metrics.headline import Headline, headline_named
from peer.metrics.learning import TRAIN, VALIDATION
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.wording import Phrase, either

Curve = Mapping[int, float]
"""A figure by round."""
Curves = dict[str, dict[int, dict[int, float]]]
"""By the name of a figure, such as train/loss, the `Curve` of each site."""

_FEWEST_ROUNDS: Final = 3
_ERRORS: Final = 2.0
"""[choice] A change is clear if it is so many standard errors over the sites."""


class Line(NamedTuple):
    """A run of a `plan` with its `curves`, and its `name` for people."""

    name: str
    curves: Curves
    plan: Plan

    def of_networks(self, figure: str) -> dict[int, Curve]:
        """Return each site's curve, without the scores of final models that are other ones than
        the round's network."""
        return {
            site: {t: value for t, value in curve.items() if not self._is_final(figure, t)}
            for site, curve in self.curves.get(figure, {}).items()
        }

    def of_final_models(self, figure: str) -> dict[int, Curve]:
        """Return what `of_networks` leaves out."""
        return {
            site: {t: value for t, value in curve.items() if self._is_final(figure, t)}
            for site, curve in self.curves.get(figure, {}).items()
        }

    def _is_final(self, figure: str, t: int) -> bool:
        has_ending = self.plan.blends or self.plan.training.fine_tune > 0
        return has_ending and figure.startswith(VALIDATION) and self.plan.periods.ends(t)


def curves_of(rows: Iterable[MetricRow]) -> Curves:
    """Return the curves of the honest peers among some rows."""
    curves: Curves = {}
    for row in rows:
        figures = {} if row.learning is None or row.attacker else row.learning.figures
        for name, value in figures.items():
            curves.setdefault(name, {}).setdefault(row.index, {})[row.t] = value
    return curves


def figures_in(lines: Sequence[Line], headline: Headline) -> list[str]:
    """Return the names of the figures that some lines have, the most telling ones first."""
    names = [*dict.fromkeys(name for line in lines for name in line.curves)]
    of_training = [name for name in names if name.startswith(TRAIN)]
    losses = [name for name in of_training if "loss" in name]
    first = [*(losses or of_training)[:1], VALIDATION + "loss", VALIDATION + headline.name]
    return [name for name in dict.fromkeys([*first, *names]) if name in names]


def metric_of(figure: str, headline: Headline) -> Headline | None:
    """Return the metric of a validation figure. Nobody knows what a step's numbers mean."""
    if not figure.startswith(VALIDATION):
        return None
    name = figure.removeprefix(VALIDATION)
    return headline if name == headline.name else headline_named(name)


def title_of(figure: str, metric: Headline | None) -> str:
    """Return the title of a figure's chart, by its `metric_of`."""
    if metric is not None:
        return f"validation {metric.heading}"
    name = printable(figure.removeprefix(TRAIN), 40)
    return "training loss" if name == "loss" else f"{name}, from training"


def mean_curve(by_site: Mapping[int, Curve]) -> dict[int, float]:
    """Return the mean over the sites in each round that any of them has, by rising round."""
    values: dict[int, list[float]] = {}
    for curve in by_site.values():
        for t, value in curve.items():
            values.setdefault(t, []).append(value)
    return {t: fmean(values[t]) for t in sorted(values)}


def best_round(curve: Curve, metric: Headline) -> int:
    """Return the first round with the best value of a curve that is not empty."""
    return max(curve, key=lambda t: metric.sign * curve[t])


def learning_texts(row: MetricRow, headline: Headline) -> list[str]:
    """Return the figures of a round for a log: "training loss 0.41", "validation accuracy 80 %"."""
    texts = []
    for name, value in ({} if row.learning is None else row.learning.figures).items():
        if name.startswith(TRAIN):
            number = printable(name.removeprefix(TRAIN), 64)
            texts.append(f"{'training loss' if number == 'loss' else number} {significant(value)}")
        elif name == VALIDATION + headline.name:
            texts.append(f"validation {headline.text(value)}")
    return texts


def holding_out() -> Phrase:
    """Return how to get validation samples for all rounds."""
    return either("--set training.hold_out=true", python="plan={'training.hold_out': True}")


def rounds_sentence(line: Line, headline: Headline) -> str:
    """Say by a line's validation samples whether its rounds were too few or too many; "" where
    nothing can tell. The main metric decides, and the loss only where that has not changed."""
    plan = line.plan
    of_score = line.of_networks(VALIDATION + headline.name)
    mean = mean_curve(of_score)
    if plan.rolls or plan.rounds < _FEWEST_ROUNDS or not line.curves:
        return ""
    remedy = "" if plan.has_noise else " To validate every round, give " + holding_out() + "."
    if not mean:
        return f"With {line.name}, no validation samples show how the rounds went." + remedy
    best, last = best_round(mean, headline), max(mean)
    course = f"With {line.name}, the validation {headline.title} was best in round {best}"
    course += f" ({headline.format(mean[best])})"
    if best != last:
        course += f", and was {headline.format(mean[last])} in round {last}"
    metric, trend = headline, _trend(of_score, headline)
    if not trend:
        metric = headline_named("loss")
        trend = _trend(line.of_networks(VALIDATION + metric.name), metric)
    subject = "It"
    if metric.name != headline.name:
        subject = "Its changes may be chance, but the validation loss"
    if trend < 0:
        return f"{course}. {subject} got worse, so try fewer rounds or a lower rate."
    if plan.blends and last == plan.validated_until < plan.rounds - 1:
        return f"{course}. Later rounds also train on these samples." + remedy
    if trend > 0:
        return f"{course}. {subject} was still improving, so try more rounds."
    return f"{course}. These samples show no clear change in the last third of the rounds."


def _trend(by_site: Mapping[int, Curve], metric: Headline) -> int:
    """Return -1 if the last third of the rounds is clearly worse than an earlier one, 1 if it is
    clearly better than the one before, and else 0."""
    rounds = [*mean_curve(by_site)]
    whole = [curve for curve in by_site.values() if len(curve) == len(rounds)]
    if len(rounds) < _FEWEST_ROUNDS or not whole:
        return 0
    third = len(rounds) // 3
    first, middle, last = rounds[:third], rounds[-2 * third : -third], rounds[-third:]

    def gains_since(earlier: list[int]) -> list[float]:
        """There is one for each site, or for each round where a site is alone."""
        by_round = [
            [
                metric.sign * (curve[t] - curve[before])
                for before, t in zip(earlier, last, strict=True)
            ]
            for curve in whole
        ]
        return [*map(fmean, by_round)] if len(whole) > 1 else by_round[0]

    if min(_clear_sign(gains_since(first)), _clear_sign(gains_since(middle))) < 0:
        return -1
    return _clear_sign(gains_since(middle))


def _clear_sign(gains: list[float]) -> int:
    if len(gains) < 2 or abs(mean := fmean(gains)) <= _ERRORS * stdev(gains) / math.sqrt(
        len(gains)
    ):
        return 0
    return 1 if mean > 0 else -1
