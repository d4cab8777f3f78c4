"""The sites' gradients at the model of their circle, and the test of whether they differ.

At a model's optimum the gradients add up to zero. If they are nevertheless large, the sites
disagree (F. Sattler, K.-R. Müller and W. Samek, "Clustered federated learning", 2020). Each site's
intercept is taken out first, so another mean of the label, or other shares of the classes, are no
disagreement.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program
from peer.tables.common.groups.basis import Basis, agreed_basis
from peer.tables.common.groups.circle import DRAWN, Draws, product, total_of
from peer.tables.common.groups.rare_classes import only_rows, weighted_rows, without_rare_classes
from peer.tables.common.rare import Hidden, rare_inputs
from peer.tables.common.rows import Rows, Site

MOST_ROWS = 1000
"""[choice] Rows of a site that the search uses. A difference that needs more gains little."""
_PENALTY = 10.0
"""[choice] Of the circle's model on the basis, in rows."""
_NEWTON_STEPS = 4
"""[choice] Sums that fit this model to classes. Numbers need only one."""
_LEAST_VARIANCE = 0.15
"""[choice] Directions of the terms with less variance than this are not scaled up to 1."""
_LARGEST_RESIDUAL = 4.0
_LARGEST_Z = 30.0
"""A site's share of the test is cut off here."""


class SiteGradients(NamedTuple):
    """What a `member` compares. A row's negative gradient is the outer product of its whitened
    `terms` [m, width] and its `residuals` [m, q]. The rows also have `hessians` [m], a `fold`
    [m], and some `inputs` [m, graded] that are standardised within the site."""

    member: int
    terms: Numbers
    residuals: Numbers
    hessians: Numbers
    fold: Numbers
    inputs: Numbers


class Gradients(NamedTuple):
    """The gradients of those `sites` of a circle that one program has. The circle has so many
    `members`, a gradient has `size` values, and so many inputs are `graded`."""

    sites: list[SiteGradients]
    members: int
    size: int
    graded: int


def gradients_in(
    circle: Sequence[int], rows: Rows, linear: Numbers, draws: Draws
) -> Program[Gradients]:
    """Move the common `linear` model [FOLDS, q, inputs + 1] to the optimum of a `circle` of
    members, on a basis of their own, and return the gradients there."""
    like = rows.sites[0]
    sites = yield from without_rare_classes([*map(_thinned, rows.sites)], circle)
    sites = [*map(weighted_rows, sites)]
    if not like.pretrained:
        hidden = yield from rare_inputs(sites, circle)
        assert isinstance(hidden, Hidden)
        sites = [hidden.applied_to(site) for site in sites]
    sites = [site for site in sites if site.member in circle]
    basis = yield from agreed_basis(sites, like, rows.q, draws)
    if not basis.width:
        return Gradients([], len(circle), 0, 0)
    models = [_SiteModel(site, linear, basis) for site in sites]

    lower = np.tril_indices(basis.width)
    hessian = np.zeros((basis.width, basis.width))
    hessian[lower] = yield from total_of((m.hessian(draws)[lower] for m in models), len(lower[0]))
    (curvature,) = yield from total_of(([m.curvature(draws)] for m in models), 1)
    values, vectors = np.linalg.eigh(hessian)
    values = values.clip(0)
    # Both matrices are the same whichever eigenvectors a member's processor has found.
    inverse = product(vectors / (values * rows.damping + _PENALTY * rows.curvature), vectors.T)
    whitening = product(
        vectors / np.sqrt(values / max(curvature, 1e-3) + _LEAST_VARIANCE), vectors.T
    )

    for _ in range(1 if rows.classes == 1 else _NEWTON_STEPS):
        gradient = yield from total_of((m.gradient(draws) for m in models), basis.width, rows.q)
        step = product(inverse, gradient)
        for model in models:
            model.move(step)
    found = [model.gradients(whitening) for model in models]
    return Gradients(found, len(circle), basis.width * rows.q, len(basis.graded))


def z_value(gradients: Gradients) -> Program[float]:
    """Return how far the sites differ, in standard errors of sites that do not.

    If a site agrees with the model, the gradients of two of its rows are unrelated. So each site
    adds up the products of all such pairs, and divides by their deviation.
    """
    (total,) = yield from total_of(([_site_z(site)] for site in gradients.sites), 1)
    return float(total / np.sqrt(gradients.members))


def _site_z(site: SiteGradients) -> float:
    # Rows of one subject, or of one stretch of time, are alike at any site. They share a fold.
    is_pair = site.fold[:, None] < site.fold
    if not is_pair.any():
        return 0.0
    of_terms = product(site.terms, site.terms.T)[is_pair]
    of_residuals = product(site.residuals, site.residuals.T)[is_pair]
    # The site's own intercept makes residuals offset each other, as far as their Hessians go.
    pull = np.outer(site.hessians, site.hessians)[is_pair]
    pairs = of_terms * (of_residuals - pull * (of_residuals.sum() / pull.sum()))
    return float(min(pairs.sum() / np.sqrt(np.square(pairs).sum() + 1e-12), _LARGEST_Z))


def _thinned(site: Site) -> Site:
    kept = np.linspace(0, len(site.y) - 1, min(len(site.y), MOST_ROWS)).round().astype(np.intp)
    return only_rows(site, kept)


class _SiteModel:
    """The circle's model at one site, with an intercept that is hardly shrunk."""

    def __init__(self, site: Site, linear: Numbers, basis: Basis) -> None:
        self._site = site
        self._basis = basis
        self._rows = Rows([site], [site.member], 0, 0)
        # Each row gets the output [m, q] of the fold that has not seen it.
        outputs = self._rows.outputs(linear)[site.fold, :, np.arange(len(site.y))]
        self._outputs = outputs.astype(np.float64)
        centred = self._outputs - self._outputs.mean(axis=0)
        terms = basis.terms(site, (centred / (centred.std(axis=0) + 1e-3)).clip(-3, 3))
        self._fit_intercept()
        self._terms = terms - np.average(terms, axis=0, weights=self._hessians)

    def _fit_intercept(self) -> None:
        """Move the outputs, and note their residuals [m, q] and largest Hessians [m]."""
        rows = self._rows
        for _ in range(2 if rows.classes == 1 else 8):
            scores = rows.scores(self._outputs)
            residuals = rows.y.T - scores
            hessians = np.ones_like(scores) if rows.classes == 1 else scores * (1 - scores)
            step = residuals.sum(axis=0) / (hessians.sum(axis=0) * rows.damping + 0.01)
            self._outputs += step if rows.classes == 1 else step.clip(-1, 1)
        self._residuals = residuals.clip(-_LARGEST_RESIDUAL, _LARGEST_RESIDUAL)
        self._hessians = hessians.max(axis=1).clip(0.01)

    def _drawn(self, draws: Draws) -> Numbers:
        return draws.rows_of(self._site.member, len(self._terms))

    def hessian(self, draws: Draws) -> Numbers:
        """Return the Hessian [width, width] of the loss, as estimated from some rows."""
        scaled = (self._terms * np.sqrt(self._hessians)[:, None])[self._drawn(draws)]
        return product(scaled.T, scaled) / DRAWN

    def curvature(self, draws: Draws) -> float:
        """Return the same for a constant term."""
        return float(self._hessians[self._drawn(draws)].sum() / DRAWN)

    def gradient(self, draws: Draws) -> Numbers:
        """Return the negative gradient [width, q] of the loss, as estimated from some rows."""
        drawn = self._drawn(draws)
        return product(self._terms[drawn].T, self._residuals[drawn]) / DRAWN

    def move(self, step: Numbers) -> None:
        """Add a `step` [width, q] to the model's weights."""
        self._outputs += product(self._terms, step).clip(-_LARGEST_RESIDUAL, _LARGEST_RESIDUAL)
        self._fit_intercept()

    def gradients(self, whitening: Numbers) -> SiteGradients:
        """Return the rows' gradients, with terms times the `whitening` [width, width]."""
        site = self._site
        terms = self._terms - np.average(self._terms, axis=0, weights=self._hessians)
        inputs = site.x[:, self._basis.graded].clip(-3, 3).astype(np.float64)
        inputs = (inputs - inputs.mean(axis=0)) / np.sqrt(inputs.var(axis=0) + 0.05)
        return SiteGradients(
            site.member,
            product(terms, whitening),
            self._residuals,
            self._hessians,
            site.fold,
            inputs,
        )
