"""The candidates of a site with a table: beside the networks, its own linear model and trees."""

from __future__ import annotations

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.blend.blend import Blend
from peer.learning.blend.candidates import FEDERATED, FROM_SUMS, MEAN, summarised
from peer.learning.blend.margins import Margins
from peer.learning.blend.weighing import weights
from peer.learning.blend.weighing.site_candidates import Made, SiteCandidates
from peer.learning.training.tasks import CLASSIFICATION
from peer.tables.models.intervals import fitted_margins, held_out_errors
from peer.tables.models.own_models import OwnTableModels

_RANKING_SHARE = 0.1
"""[choice] The weight of the federation's model at a site that has seen one class only."""


class TableCandidates(SiteCandidates):
    """The own estimators are strong, so the federation's candidates must stand up to them."""

    own_models = OwnTableModels
    alone: OwnTableModels

    @property
    def names(self) -> list[str]:
        """The candidates that get a weight by their validation errors, in their order."""
        return [name for name in summarised(self._plan) if name not in FROM_SUMS]

    def shares(self, made: Made, advice: weights.Advice) -> dict[str, float]:
        """Return the positive weights of the candidates, by name."""
        # Rows of one class cannot tell that a model ranks well, and would choose a constant.
        has_one_class = self._task is CLASSIFICATION and not np.ptp(self._data.train_y)
        if has_one_class and (ranking := self._ranking(advice)):
            return {MEAN: 1 - _RANKING_SHARE, ranking: _RANKING_SHARE}
        return self._by_errors(made, advice)

    def _by_errors(self, made: Made, advice: weights.Advice) -> dict[str, float]:
        return super().shares(made, advice)

    def _ranking(self, advice: weights.Advice) -> str | None:
        """Return the candidate that ranks the rows of a site with one class, if any may."""
        if not self._plan.adaptive or advice.own_only or self._skips_blend:
            return None
        return FEDERATED

    def _is_unfit(self, candidate: Blend) -> bool:
        """Tell whether a finished candidate is clearly worse on rows that it was trained on than
        the own models are without having seen them. These rows are more than the validation rows,
        and the candidate has changed since it was weighed."""
        if not len(rows := self.alone.scored):
            return False
        error = np.square(self.alone.errors(candidate, rows)).sum()
        return weights.is_worse(error, len(rows) * self.alone.error)

    def _margins(self, blend: Blend, validated: Array) -> Margins | None:
        """Return margins that follow the prediction and the inputs, where the errors do."""
        alone = self.alone
        errors = held_out_errors(validated, self._errors_of_estimators(), blend.weights)
        rows = alone.validation if errors is validated else alone.scored
        # After a restart with other rows, nobody knows which ones the stored errors are of.
        if len(rows) != len(errors):
            return Margins.alike(errors)
        labels = self._data.train_y[rows].astype(np.float64)
        predicted = (labels + errors).clip(*alone.bounds.ends)
        return fitted_margins(predicted - labels, predicted, self._data.train_x[rows])

    def _errors_of_estimators(self) -> dict[str, Array]:
        """Return their residuals [m, 1] on the rows that the site scores, in the label's scale."""
        units = self.alone.units(self.alone.scored)
        return {name: self.alone.held_out(name) * units for name in self.alone.estimators}
