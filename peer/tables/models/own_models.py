"""What a site with a table blends alone: a network, a linear model, trees and the mean."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import cached_property, partial

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.data.encoding.own import OwnEncoding
from peer.learning.blend.alone.own_models import OwnModels, residuals
from peer.learning.blend.blend import Part
from peer.learning.blend.candidates import CANDIDATES, MEAN, NETWORK
from peer.learning.blend.estimator import scores_of
from peer.learning.blend.summary import summarise
from peer.learning.blend.weighing import weights
from peer.learning.ending.training import TRIAL
from peer.learning.training.folds import folds
from peer.learning.training.schedule import Indices
from peer.plan.tables.data import Scale
from peer.tables.models.estimators import MOST_ROWS, RECIPES, estimator_in, fit_linear
from peer.tables.models.logarithm import LogLabels

log = logging.getLogger(__name__)

FOLDS = 3
_ENOUGH = 500
"""[choice] Validation rows from which on they replace the folds."""
_NETWORK_SHARE = 0.2
_NETWORK_ROWS = 20.0
"""[choice] The own network's usual weight, and the pull towards it in rows' errors. The pull is
strong, because a few dozen validation rows favour a network by chance."""


class OwnTableModels(OwnModels):
    """The own models of a table. They take its rows by the site's own encoding, if it has one."""

    has_estimators = True
    _shares: tuple[int, dict[str, float]] | None = None  # by the rounds of the network

    @property
    def encoding(self) -> OwnEncoding | None:
        """The site's own encoding; None for arrays, which have no columns."""
        return self._data.own

    @property
    def shares(self) -> dict[str, float]:
        """The positive weights of the own models in the blend alone.

        [choice] The estimators are weighed on folds. A network for each fold would triple the
        training, so its share beside them comes from the validation rows.
        """
        if len(self.validation):
            self.train(min(self.tracks[TRIAL].plan.validated_until, self._plan.rounds), TRIAL)
        rounds = self.model.rounds_of(self.model.judged or TRIAL)
        if self._shares is None or self._shares[0] != rounds:
            self._shares = rounds, self._weighed_shares()
        return self._shares[1]

    def _weighed_shares(self) -> dict[str, float]:
        usual = {name: 0.5 if name == MEAN else 1.0 for name in self.estimators}
        errors = summarise(self._held_out)
        pull = weights.PRIOR_ROWS * errors.products.diagonal().min()
        found = weights.own_weights(errors, usual, pull)
        pair = {"others": np.empty((0, 1)), NETWORK: np.empty((0, 1))}
        if len(self.validation):
            for name, shares in zip(pair, (found, {NETWORK: 1.0}), strict=True):
                pair[name] = self.errors(self.blend(shares, TRIAL), self.validation)
        if weights.is_far_worse(*(np.square(pair[name]).sum() for name in (NETWORK, "others"))):
            return found
        usual = {"others": 1 - _NETWORK_SHARE, NETWORK: _NETWORK_SHARE}
        both = weights.own_weights(summarise(pair), usual, _NETWORK_ROWS * self.error)
        rest = both.pop("others", 0.0)
        return both | {name: rest * share for name, share in found.items() if rest}

    @property
    def error(self) -> float:
        """The least mean squared error of an own estimator on rows that it has not seen, in the
        `unit`. It is 0 where the rows are too few to tell."""
        return self._least_error / self.unit**2

    def held_out(self, name: str) -> Array:
        """Return the `residuals` [m, k] of an own estimator on the rows `scored`, in `units`."""
        scale = 1.0 if self._target is None else self._target.scale
        return self._held_out[name] * scale / self.unit

    @cached_property
    def _least_error(self) -> float:
        scale = 1.0 if self._target is None else self._target.scale
        return float(summarise(self._held_out).products.diagonal().min()) * scale**2

    @property
    def unit(self) -> float:
        """What errors in the federation's scale of the label are divided by: see `weights.COIN`."""
        if self._classifies:
            return 1.0
        return float(np.sqrt(self._least_error / weights.COIN)) or 1.0

    def units(self, rows: Indices) -> Array:
        """Return what the errors of some training rows [m] are divided by, as [m, 1]."""
        return np.asarray(self.unit * self._spreads[rows])

    @cached_property
    def _spreads(self) -> Array:
        """How large each training row's error tends to be, [m, 1].

        All are 1 unless the label is long-tailed. Then the errors of a few rows would choose the
        weights by chance. [choice] Large labels still count more, as they do in a squared error.
        """
        data = self._view
        if (logs := LogLabels.of(data)) is None:
            return np.ones((len(data.train_y), 1))
        levels = scores_of(fit_linear(self._plan, self._index, data), data.train_x) - logs.floor
        spreads = np.maximum(levels / np.median(levels), 1.0) ** 0.75
        return np.asarray(spreads / spreads.mean())

    @property
    def scored(self) -> Indices:
        """The training rows that `error` is of."""
        return np.concatenate([self.validation[:0], *(held for _, held in self._folds)])

    @cached_property
    def _folds(self) -> list[tuple[Indices, Indices]]:
        if len(self.validation) < _ENOUGH:
            return folds(self._plan, self._index, self._data, FOLDS, MOST_ROWS)
        log.info("comparing this site's own models")
        return [(self._unvalidated, self.validation)]

    @cached_property
    def _held_out(self) -> dict[str, Array]:
        """The `residuals` [m, k] of each estimator on the folds."""
        errors = self._reused(self._stored_as("folds"), self._cross_validate)
        return {name: errors[name] for name in self.estimators}

    def _stored_as(self, name: str) -> str:
        """Return a name for reuse. Beside models from sums, a site grows other trees."""
        return f"{name}-beside-sums" if self._plan.final.sums else name

    def _cross_validate(self) -> dict[str, Array]:
        plan = self._plan
        index = self._index
        data = self._view
        found = {}
        for name in self.estimators:
            recipe = RECIPES[name]
            parts = []
            for fitted, held in self._folds:
                model = (recipe.trial or recipe.fit)(plan, index, _part_of(data, fitted))
                scores = scores_of(model, data.train_x[held])
                parts.append(
                    residuals(plan, data, scores, data.train_y[held]) / self._spreads[held]
                )
                if held is self.validation:
                    self._fitted[f"{TRIAL}/{name}"] = model
            found[name] = np.concatenate(parts) if parts else np.empty((0, 1))
        return found

    @cached_property
    def _fitted(self) -> dict[str, Part]:
        """The estimators so far, by track and name."""
        return {}

    def _part(self, name: str, track: str) -> Part:
        if (key := f"{track}/{name}") not in self._fitted:
            recipe = RECIPES[name]
            data = self._view if CANDIDATES[name].is_own else self._data
            data = _part_of(data, self._unvalidated) if track == TRIAL else data
            fit = (recipe.trial or recipe.fit) if track == TRIAL else recipe.fit
            make = partial(fit, self._plan, self._index, data)
            tensors = self._reused(self._stored_as(f"{track}-{name}"), lambda: make()._asdict())
            self._fitted[key] = estimator_in(name, tensors)
        return self._fitted[key]

    def forget(self) -> None:
        """Free the fitted estimators; trees are large."""
        self._fitted.clear()

    @property
    def _unvalidated(self) -> Indices:
        return np.setdiff1d(np.arange(len(self._data.train_y)), self.validation)

    @property
    def _target(self) -> Scale | None:
        return None if self.encoding is None else self.encoding.own.target

    @cached_property
    def _view(self) -> PeerData:
        """The data by the site's own encoding, or as they are without one. The test labels, which
        no own model needs, keep the federation's scale."""
        data = self._data
        encoding = self.encoding
        if encoding is None or data.train_cells is None or data.test_cells is None:
            return data
        x, test_x = map(encoding.inputs, (data.train_cells, data.test_cells))
        y = data.train_y
        if (own := self._target) is not None and (shared := data.target) is not None:
            y = ((y - own.centre) / own.scale).astype(np.float32)
            centre = shared.centre + shared.scale * own.centre
            data = replace(data, target=Scale(centre=centre, scale=shared.scale * own.scale))
        return replace(
            data, train_x=x, train_y=y, test_x=test_x, shape=x.shape[1:], encoding=encoding.own
        )


def _part_of(data: PeerData, rows: Indices) -> PeerData:
    """Return only these training `rows` of the data, for an estimator."""
    x = data.train_x[rows]
    y = data.train_y[rows]
    return PeerData(
        x,
        y,
        x[:0],
        y[:0],
        data.classes,
        data.shape,
        data.class_names,
        data.target,
        encoding=data.encoding,
        in_time=data.in_time,
    )
