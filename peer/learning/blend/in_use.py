"""Compares a renewed blend or network with the one in use, by their errors on a site's own rows.

The parts of a blend that a site makes itself have learned the validation rows, and trees know them
by heart. So where `BlendStage.weigh` has just measured the same candidates without these rows,
those *fair* errors count.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property, partial
from typing import Final, NamedTuple

import numpy as np

from peer.base.files.shelf import kept
from peer.data.dataset.dataset import Array
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import PeerData
from peer.learning.blend.alone.own_models import OwnModels
from peer.learning.blend.blend import LEAST_PROBABLE, Blend, Inputs
from peer.learning.blend.comparison import row_errors
from peer.learning.blend.progress import Progress
from peer.learning.ending.network import Network
from peer.learning.ending.renewals import (
    IN_USE,
    UNITS_OF_LEARNING,
    Standing,
    model_in,
    standing_in,
    stored_model,
)
from peer.learning.learner import has_own_step
from peer.learning.training.schedule import Indices
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, output_count

_ERRORS: Final = f"{IN_USE}errors"
"""The errors [2, m] that the model in use had when it was made: its own, and the fair ones."""
_TRAINING_SAMPLES: Final = 400
"""[choice] So many stand in for validation rows."""
_ON_TRAINED_ROWS: Final = 5.0
"""[choice] A unit of loss is also at least the deviation of single rows. Without fair errors it is
so many times larger, since the other errors reward learning by heart."""


class FinalModel(NamedTuple):
    """The exported `network`, the `blend` around it if any, and the weights of its `parts`."""

    network: Network
    blend: Blend | None
    parts: Mapping[str, float]


class ModelInUse:
    """Judges the renewals of a site with these `data`. `progress` keeps the model in use."""

    def __init__(
        self, scorer: Scorer, data: PeerData, alone: OwnModels, progress: Progress
    ) -> None:
        self._scorer = scorer
        self._data = data
        self._alone = alone
        self._progress = progress
        self._networks = alone.networks(None)

    def renew(self, new: FinalModel, shares: Mapping[str, float], t: int) -> FinalModel | None:
        """Take the model of round t into use, whose candidates have these `shares`. If it is
        clearly worse, return the model that stays instead."""
        progress = self._progress
        fair = self._fair_errors(shares)
        errors = self._errors(new)
        if fair is not None and not fair.mean() >= errors.mean():
            fair = errors  # it has become worse since it was weighed
        count = len(self._data.train_y)
        standing = Standing(t=t, parts={**new.parts}, rows=count, checksum=self._checksum(count))
        before = standing_in(progress.in_use)
        if before is not None and (old := self._rival(before, t)) is not None:
            judged = self._judged(before, old, standing, errors, fair)
            if judged is None:
                progress.in_use = progress.in_use | before.kept().tensors()
                return old
            standing = judged
        blend = {} if new.blend is None else new.blend.tensors(self._alone.networks)
        model = stored_model(kept(new.network.vector), new.network.local | blend)
        progress.in_use = standing.tensors() | model
        if fair is not None:
            progress.in_use[_ERRORS] = np.array([errors, fair], np.float32)
        return None

    def _rival(self, standing: Standing, t: int) -> FinalModel | None:
        """Return the model in use; None if it must go, or does not fit the present data."""
        learner = self._networks.learner
        if not standing.may_stay(self._scorer.plan, learner, t):
            return None
        if standing.checksum not in (None, self._checksum(standing.rows)):
            return None
        k = output_count(self._scorer.task, self._data.classes)
        try:
            vector, local = model_in(self._progress.in_use, learner.manifest)
            network = Network.of(learner.manifest.unflatten(vector) | local, learner.manifest)
            blend = Blend.of(local, self._alone.networks, self._data.shape, k)
        except ValueError:
            return None
        return FinalModel(network.finished(), blend, standing.parts)

    def _checksum(self, rows: int) -> int:
        """Return that of the first training rows and the common models. New rows come last, so it
        changes only if the model in use may hold rows that are gone."""
        arrays: list[Array] = []
        if self._alone.has_estimators or not has_own_step(self._networks.learner):
            x = self._data.train_x
            arrays += [self._data.train_y[:rows], *([] if unread(x) else [x[:rows]])]
        if (common := self._progress.common) is not None:
            arrays += [tensor for _, tensor in sorted(common.tensors().items())]
        checksum = 0
        for array in arrays:
            checksum = zlib.crc32(np.ascontiguousarray(array).data, checksum)
        return checksum

    def _judged(
        self, before: Standing, old: FinalModel, new: Standing, errors: Array, fair: Array | None
    ) -> Standing | None:
        """Return the standing of the `new` model, which has these `errors` [m] and `fair` ones;
        None if it is clearly worse than the `old` one."""
        theirs = self._errors(old)
        if not np.isfinite(theirs).all():
            return new
        if not np.isfinite(errors).all():
            return None
        if fair is not None:
            if (stored := self._progress.in_use.get(_ERRORS)) is None:
                return new  # nothing tells how much the old one has learned by heart
            errors, theirs = fair, _as_if_unseen(theirs, *stored)
        untrained = self._errors(FinalModel(self._networks.initial(), None, {}))
        learned = float(np.nan_to_num(untrained.mean() - theirs.mean()))
        unit = max(float(theirs.std()), learned / UNITS_OF_LEARNING)
        unit *= _ON_TRAINED_ROWS if fair is None else 1.0
        setbacks = errors - theirs
        chance = partial(_chance, setbacks, unit)
        return before.followed_by(new, float(setbacks.mean()), unit, chance)

    @cached_property
    def _rows(self) -> Indices:
        """The validation rows, or else some training rows."""
        if self._scorer.plan.blends and len(self._alone.validation):
            return self._alone.validation
        count = len(self._data.train_y)
        return np.arange(0, count, math.ceil(count / _TRAINING_SAMPLES))

    def _fair_errors(self, shares: Mapping[str, float]) -> Array | None:
        """Return the errors [m] of the blend of candidates that have not seen the `_rows`."""
        weighed = self._progress.weighed
        if not shares or not shares.keys() <= weighed.keys():
            return None
        residuals = sum(share * weighed[name] for name, share in shares.items())
        target = self._data.target if self._scorer.task is REGRESSION else None
        scale = 1.0 if target is None else target.scale
        errors: Array = np.square(residuals * scale).sum(axis=1)
        return errors if len(errors) == len(self._rows) else None

    @np.errstate(all="ignore")
    def _errors(self, model: FinalModel) -> Array:
        """Return a model's errors [m] on the `_rows`, as a verdict counts them."""
        data = self._data
        x = data.train_x[self._rows]
        blend = model.blend
        if blend is None or blend.is_bare:
            outputs = self._networks.outputs(model.network, x)
        else:
            outputs = self._alone.scores(blend, self._inputs(blend, x), model.network)
            if self._scorer.task is CLASSIFICATION:
                outputs = np.log(outputs.clip(LEAST_PROBABLE))
        return row_errors(self._scorer, replace(data, test_y=data.train_y[self._rows]), outputs)

    def _inputs(self, blend: Blend, x: Array) -> Inputs:
        """Return the inputs of the `_rows` for a blend, whose encoding earlier rows may have
        given. The federation's are x [m, ...]."""
        present = self._alone.encoding
        if blend.own is None:
            return Inputs(x, x)
        if present is None or self._data.train_cells is None:
            return self._alone.behind(x, blend.own)
        cells = self._data.train_cells[self._rows]
        if blend.own != present:
            cells = blend.own.cells_from(present, cells)
        return Inputs(x, blend.own.inputs(cells))


def _as_if_unseen(now: Array, then: Array, fair_then: Array) -> Array:
    """Return the fair errors [m] of the model in use, which has the errors `now` [m]. When it was
    made it had the other two, maybe on other rows."""
    if now.shape == then.shape and np.allclose(now, then, rtol=1e-3, atol=1e-6):
        return fair_then
    return np.asarray(now + (fair_then.mean() - then.mean()))


def _chance(setbacks: Array, unit: float) -> float:
    """Return half the width of Student's 95 % interval of the mean of `setbacks` [m].

    [choice] A few rows may all agree by chance, so one further row counts as two `unit`s off.
    """
    from scipy.special import stdtrit

    if len(setbacks) < 2:
        return math.inf
    error = math.sqrt(setbacks.var(ddof=1) / len(setbacks) + (2 * unit / len(setbacks)) ** 2)
    return float(stdtrit(len(setbacks) - 1, 0.975)) * error
