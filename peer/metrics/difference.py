"""The difference between two models' errors, with its interval: at one site, and over all sites.

Imports neither torch nor numpy.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

MAX_SCORE = 1e100
"""Largest size of a score: sums and squares of many stay finite."""
LEAST_UNITS = 10
"""[choice] Test rows, or subjects, from which on there is an interval."""
FULL_UNITS = 30
"""[choice] The same from which on a site counts fully in the federation's verdict."""
_WORST = 4
"""[choice] The most that a site's two errors add up to in the federation's verdict, in scales."""
TERMS = 9
_MAGNIFIED = 8
"""Deviations are multiplied by this before a masked sum, which would round their powers to 0."""
_Size = Annotated[float, Field(ge=0, le=MAX_SCORE)]
Measure = Literal["squared error", "Brier score", "loss"]
Outcome = Literal["gain", "loss", "unclear", "too few rows"]
"""unclear: the interval includes 0, or a lower error is not the federation's merit."""


class Errors(BaseModel):
    """The mean errors of the exported model and of the model alone on a site's test rows."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    measure: Measure
    federated: _Size
    alone: _Size
    scale: _Size = Field(description="variance of the site's labels if they are numbers, else 1")
    units: int = Field(ge=1, le=2**40, description="test rows; subjects and copies count once")
    standard_error: _Size = Field(description="of the difference")
    freedom: float = Field(ge=1, le=2**40, description="degrees of freedom of the standard error")
    surprise: _Size = Field(description="how far one unexpected label would move the difference")
    correlation: float | None = Field(ge=-1, le=1, description="of predictions and labels")
    shared: bool = Field(default=False, description="whether other peers have the same test rows")
    luck: _Size = Field(
        default=0.0,
        exclude_if=lambda luck: not luck,
        description="the deviation by the luck of training, which the standard error includes",
    )


@dataclass(frozen=True)
class Difference:
    """Two errors, and the `margin` of the 95 % interval of their difference; None of too few rows.

    `has_skill`: the predictions follow the labels. Without that, a lower error only shows that a
    model is nearer to a constant.
    """

    measure: Measure
    federated: float
    alone: float
    margin: float | None
    has_skill: bool

    @property
    def outcome(self) -> Outcome:
        """What the interval allows to say."""
        if self.margin is None:
            return "too few rows"
        if self.federated - self.alone > self.margin:
            return "loss"
        return "gain" if self.alone - self.federated > self.margin and self.has_skill else "unclear"

    def to_json(self) -> dict[str, Any]:
        """Return the figures. `change` is the difference as a share of the error alone."""
        difference, margin = self.federated - self.alone, self.margin
        interval = None if margin is None else [difference - margin, difference + margin]
        is_relative = self.alone > 1e-9 * self.federated + 1 / MAX_SCORE
        shares = [max(end / self.alone, -1) for end in interval or ()] if is_relative else None
        return {
            "measure": self.measure,
            "federated": self.federated,
            "alone": self.alone,
            "difference": difference,
            "interval": interval,
            "change": difference / self.alone if is_relative else None,
            "change_interval": shares or None,
        }


def of_site(errors: Errors) -> Difference:
    """Return the difference at one site, in the unit of its errors."""
    return _weighted([errors], [1.0])


def of_federation(sites: Sequence[Errors]) -> Difference:
    """Return the difference between the means of at least one site's errors, each over its scale.

    A site's own error is no divisor: on few rows such ratios are biased, and it may be near 0. The
    interval is about these sites, so differences between sites do not widen it.
    """
    return _weighted([*map(_scaled, sites)], _weights(sites))


def mean_like(sites: Sequence[Errors], errors: Sequence[float]) -> float:
    """Return the mean of a third model's `errors` at the sites, with the weights, the scales and
    the bound of `of_federation`."""
    terms = zip(_weights(sites), errors, map(_scale, sites), strict=True)
    return sum(weight * min(error / scale, _WORST) for weight, error, scale in terms)


def _weights(sites: Sequence[Errors]) -> list[float]:
    counts = [min(site.units, FULL_UNITS) for site in sites]
    total = sum(counts)
    return [count / total for count in counts]


def _scale(site: Errors) -> float:
    return max(site.scale, (site.federated + site.alone) / _WORST, 1 / MAX_SCORE)


def _scaled(site: Errors) -> Errors:
    scale = _scale(site)
    sizes = ("federated", "alone", "standard_error", "surprise")
    return site.model_copy(update={n: min(getattr(site, n) / scale, _WORST) for n in sizes})


def terms_of(site: Errors) -> list[float]:
    """Return the `TERMS` numbers that a site adds to a masked sum for `Overall.of`.

    No figure is among them in two exact powers, from which one of three members could solve for
    those of both others. Their places are a format.
    """
    site = _scaled(site)
    weight = min(site.units, FULL_UNITS) / FULL_UNITS
    error = _MAGNIFIED * weight * site.standard_error
    surprise = _MAGNIFIED * weight * site.surprise
    skill = (site.correlation or 0) * math.sqrt(site.units - 1)
    if site.shared:  # chance on the same rows adds up by deviations, and otherwise by variances
        linear = error
        variance = 0.0
        skill *= weight
    else:
        linear = 0.0
        variance = error**2
        skill *= math.sqrt(weight)
    variance_of_skill = weight
    # This only sets Student's degrees of freedom, so the next power of two does.
    kurtic = 2.0 ** math.ceil(math.log2(max(error**4 / site.freedom, 1 / MAX_SCORE)))
    return [
        weight, variance_of_skill, weight * site.federated, weight * site.alone,
        linear, variance, kurtic, surprise**4, skill,
    ]  # fmt: skip


class Overall(BaseModel):
    """The verdict over so many `sites`, from a masked sum: their `errors` as if of one site."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    sites: int = Field(ge=3, le=2**31)
    errors: Errors

    @classmethod
    def of(cls, terms: Sequence[float], sites: int, own: Errors) -> Overall | None:
        """Return what `of_federation` would, from the sums of the sites' `terms_of`; None if these
        are impossible. `own` is of any one site, and tells what the errors measure.

        A sum has no maximum, so the 4-norm stands for the largest surprise. The interval is a
        little wider for that, and for its rough degrees of freedom. A site with few test rows
        counts a little more in the test of skill.
        """
        weight, squares, federated, alone, linear, variance, kurtic, surprise, skill = terms
        try:
            units, size = round(weight * FULL_UNITS), _MAGNIFIED * weight
            skill /= (weight if own.shared else math.sqrt(squares)) * math.sqrt(units - 1)
            found = {
                "federated": federated / weight,
                "alone": alone / weight,
                "scale": 1.0,
                "units": units,
                "standard_error": (linear if own.shared else math.sqrt(variance)) / size,
                "freedom": max(1, (linear**4 if own.shared else variance**2) / max(kurtic, 1e-9)),
                "luck": 0.0,  # that of `own` must not leave
                "surprise": math.sqrt(math.sqrt(surprise)) / size,
                "correlation": None if own.correlation is None else max(-1, min(skill, 1)),
            }
            return cls(sites=sites, errors=Errors.model_validate(own.model_dump() | found))
        except (ValueError, ZeroDivisionError):
            return None

    def to_json(self) -> dict[str, Any]:
        """Return the figures of the federation's verdict."""
        found = of_site(self.errors)
        return {"outcome": found.outcome, "sites": self.sites, **found.to_json()}


def _weighted(sites: Sequence[Errors], weights: Sequence[float]) -> Difference:
    """Return the weighted sum of sites' errors, with Student's interval for a stratified sample
    (F. E. Satterthwaite, "An approximate distribution of estimates of variance components", 1946).
    """
    pairs, shared = list(zip(weights, sites, strict=True)), all(site.shared for site in sites)

    def added(deviations: Sequence[float]) -> float:
        # Chance on the same test rows does not average out.
        return sum(deviations) if shared else math.hypot(*deviations)

    # Errors are skewed: few rows may lack the rare label that costs most. So the interval allows
    # for one such label, among all sites.
    surprise = max(weight * site.surprise for weight, site in pairs)
    parts = [(weight * site.standard_error, site.freedom) for weight, site in pairs]
    sampling = added([deviation for deviation, _ in parts])
    inverse = sum((part / sampling) ** 4 / freedom for part, freedom in parts) if sampling else 0
    margin = student(min(inverse, 1 / 3)) * math.hypot(sampling, surprise)
    # Where labels are chance, each of these is about standard normal.
    skills = [w * s.correlation * math.sqrt(s.units - 1) for w, s in pairs if s.correlation]
    is_measured = any(site.correlation is not None for site in sites)
    units = [site.units for site in sites]
    return Difference(
        sites[0].measure,
        federated=sum(weight * site.federated for weight, site in pairs),
        alone=sum(weight * site.alone for weight, site in pairs),
        margin=margin if (max(units) if shared else sum(units)) >= LEAST_UNITS else None,
        has_skill=not is_measured or sum(skills) > student(0) * added(weights),
    )


def student(inverse: float) -> float:
    """Return the 97.5 % quantile of Student's t with 1 / `inverse` degrees of freedom, by its
    Cornish-Fisher series. From three degrees on it is within 1 %."""
    return 1.96 + 2.372 * inverse + 2.823 * inverse**2 + 2.556 * inverse**3
