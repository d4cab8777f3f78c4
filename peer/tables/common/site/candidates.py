"""The candidates of a site with a table under a plan with sums, which add the common models."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from operator import attrgetter

from peer.data.dataset.dataset import Array
from peer.learning.blend.access import at_blend_stage
from peer.learning.blend.blend import Blend
from peer.learning.blend.candidates import CANDIDATES, FROM_SUMS, MEAN
from peer.learning.blend.summary import ON_FOLDS, ErrorSummary, summarise
from peer.learning.blend.weighing import weights
from peer.learning.blend.weighing.site_candidates import Made
from peer.learning.ending.network import Network
from peer.learning.learner import Learner
from peer.learning.training.schedule import Indices
from peer.learning.training.tasks import REGRESSION, output_count
from peer.metrics.groups import Place
from peer.tables.common.common import Common, can_fit
from peer.tables.common.rows import Site
from peer.tables.common.site.place import is_like_nobody
from peer.tables.common.site.short_series import towards_plain_mean
from peer.tables.common.site.summed import SummedModels, linear_of, private_site_of, site_of
from peer.tables.models.candidates import TableCandidates

_OWN_ON_FOLDS = ON_FOLDS[:2]


class SummedCandidates(TableCandidates):
    """A fit gets the rows of the `site`, and its result comes by `take`. Until then, the candidates
    are those of any table."""

    _last_summed: SummedModels | None = None

    # The fit

    @property
    def gives_rows(self) -> bool:
        """Whether the table is small enough for common models."""
        return can_fit(self._data.shape[0], self._outputs)

    def site(self) -> Site | None:
        """Return the rows that this peer gives to the sums; None if its data get no such models."""
        if not self.gives_rows:
            return None
        if self._plan.epsilon:
            return private_site_of(self._index, self._data)
        return site_of(self._plan, self._index, self._data)

    def take(self, common: Common, checksum: int, spent: float = 0.0) -> None:
        """Take over new common models. `checksum` is the secret of the `site` that they go with,
        and `spent` the epsilon that they have cost it in a simulation."""
        self.spent = spent
        progress = self.progress
        progress.common = common
        progress.checksum = checksum
        progress.place = self._place()
        if progress.summary is not None:
            progress.summary = replace(progress.summary, folds=self.folds())

    @property
    def common(self) -> Common | None:
        """The common models in use."""
        common = self.progress.common
        assert common is None or isinstance(common, Common)
        return common

    @property
    def _outputs(self) -> int:
        return output_count(self._task, self._data.classes)

    @property
    def _summed(self) -> SummedModels | None:
        if (common := self.common) is None:
            return None
        if self._last_summed is None or self._last_summed.common is not common:
            self._last_summed = SummedModels(self._plan, self._index, self._data, common)
        return self._last_summed

    def _place(self) -> Place | None:
        """Return where this site stands, if the common models have looked for groups."""
        if (summed := self._summed) is None or summed.place is None:
            return None
        is_alone = is_like_nobody(self._errors_on_folds(), self.alone.held_out(MEAN))
        return summed.place.model_copy(update={"is_like_nobody": is_alone})

    # The errors

    @property
    def measured(self) -> list[str]:
        """The candidates that are made to measure their validation errors, in their order. The own
        estimators are among them if they are to be mixed with common models."""
        if self.common is None:
            return self.names
        return sorted([*self.names, *_OWN_ON_FOLDS], key=[*CANDIDATES].index)

    def make(self, name: str, federated: Network, track: str) -> Blend:
        """Return a candidate that has learned from the samples of the `track`."""
        if name not in FROM_SUMS:
            return super().make(name, federated, track)
        assert self._summed is not None
        return Blend({name: 1.0}, {name: self._summed.model(name)})

    def further_errors(self, rows: Indices) -> dict[str, Array]:
        """Return the residuals [m, k] of the models from sums on some training rows [m]."""
        if (summed := self._summed) is None:
            return {}
        units = self.alone.units(rows)
        return {name: errors / units for name, errors in summed.errors(rows).items()}

    def folds(self) -> ErrorSummary | None:
        """Return the summary of the candidates `ON_FOLDS`, if there are common models."""
        return None if self.common is None else summarise(self._errors_on_folds())

    def _errors_on_folds(self) -> dict[str, Array]:
        """Return the residuals [m, k] of those candidates on the rows that the site scores."""
        errors = {name: self.alone.held_out(name) for name in _OWN_ON_FOLDS}
        return errors | self.further_errors(self.alone.scored)

    def _errors_of_estimators(self) -> dict[str, Array]:
        errors = super()._errors_of_estimators()
        if (summed := self._summed) is not None:
            errors |= summed.errors(self.alone.scored)
        return errors

    # The blend

    def shares(self, made: Made, advice: weights.Advice) -> dict[str, float]:
        """Return the positive weights of the candidates, by name."""
        shares = super().shares(made, advice)
        summary = self.progress.summary
        if self._forecasts and summary and summary.folds:
            return towards_plain_mean(shares, summary.folds)
        return shares

    @property
    def _forecasts(self) -> bool:
        """Whether the rule of `peer.tables.common.site.short_series` is for this site."""
        is_allowed = self._plan.adaptive and not self._plan.epsilon
        return is_allowed and self._data.in_time and self._task is REGRESSION

    def _ranking(self, advice: weights.Advice) -> str | None:
        if (common := self.common) is None:
            return super()._ranking(advice)
        return "common-linear" if common.trees is None else "common-trees"

    def _by_errors(self, made: Made, advice: weights.Advice) -> dict[str, float]:
        """Weigh the estimators on the folds. Their mean then meets the networks."""
        own = self.progress.summary
        pooled = advice.pooled
        assert own is not None
        mean = {}
        if own.folds is not None:
            noisy = bool(self._plan.epsilon)
            mean = weights.fold_weights(
                own.folds, pooled and pooled.folds, noisy=noisy, adaptive=self._plan.adaptive
            )
        if not mean:
            return super()._by_errors(made, advice)
        if not mean.keys() <= {*own.names}:  # the common models have come after the validation
            return mean
        own = own.with_mean(weights.SUMS, mean)
        if pooled is not None and mean.keys() <= {*pooled.names}:
            advice = advice._replace(pooled=pooled.with_mean(weights.SUMS, mean))
        shares = self._stacked([*self.names, weights.SUMS], own, made, advice)
        summed = shares.pop(weights.SUMS, 0.0)
        return shares | {name: summed * share for name, share in mean.items() if summed}

    def blend(self, made: Made, shares: Mapping[str, float]) -> Blend:
        """Return the blend, with the common linear model and what it records of the groups."""
        blend = super().blend(made, shares)
        self.progress.place = place = self._place()  # by the rows that the site has now
        if (common := self.common) is None:
            return blend
        groups = None if common.grouping is None or place is None else (common.grouping, place)
        return replace(blend, groups=groups, common_linear=linear_of(common, self._outputs))


def summed_in(learner: Learner) -> SummedCandidates | None:
    """Return the candidates of a learner in this process, if they include models from sums."""
    candidates = at_blend_stage(learner, attrgetter("candidates"))
    return candidates if isinstance(candidates, SummedCandidates) else None
