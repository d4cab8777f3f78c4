"""The candidates that a site has: how each is made, and which weights they get in its blend."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from peer.base.files.shelf import unload_pages
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import PeerData
from peer.learning.blend.alone.own_models import MakeLearner, OwnModels
from peer.learning.blend.alone.site_alone import MOST_SAMPLES
from peer.learning.blend.blend import Blend
from peer.learning.blend.bounds import Bounds
from peer.learning.blend.candidates import (
    CANDIDATES,
    FEDERATED,
    INITIAL,
    NETWORK,
    SECOND_NETWORK,
    SOFTENED,
    STOPPED_EARLY,
    TUNED_HEAVILY,
    TUNED_LIGHTLY,
    UNSPOILED,
    NetworkCandidate,
    summarised,
)
from peer.learning.blend.margins import Margins, blended
from peer.learning.blend.networks import Networks
from peer.learning.blend.progress import Progress, plan_of_track
from peer.learning.blend.summary import ErrorSummary
from peer.learning.blend.tuning import tuned, tuned_by_step, tuned_heavily, with_own_statistics
from peer.learning.blend.weighing import weights
from peer.learning.ending.network import Network
from peer.learning.learner import has_own_step
from peer.learning.training.schedule import Indices
from peer.learning.training.scoring import Scorer
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION
from peer.plan import Plan
from peer.plan.tables.common import LEAST_SHARED

Made = Callable[[str], Blend]
"""Returns the candidate of a name, which has learned from all training rows."""
_MIXED_ENOUGH: Final = 0.5
"""[choice] With less weight than this, the model alone is mixed with enough other networks, and its
second one is not worth its size."""


def keeps_initial(shares: Mapping[str, float]) -> bool:
    """Tell whether the initial network is the single one that stands for these `shares`."""
    return shares.get(INITIAL, 0.0) > 0.5


def _without_second(alone: Blend) -> Blend:
    """Return a blend of own models in which the leading network has the weight of both."""
    shares = {**alone.weights}
    if second := shares.pop(SECOND_NETWORK, None):
        shares[NETWORK] += second
    return replace(alone, weights=shares, parts={name: alone.parts[name] for name in shares})


class SiteCandidates:
    """The candidates of peer `index`, which has the `data`. This form has the networks only.

    A subclass adds others from `CANDIDATES`, and `peer.learning.blend.registry` chooses the class.
    `BlendStage` first measures them: it makes those that are `measured`, and adds `further_errors`
    and `folds` to its summary in `progress`. When a period ends, it asks for the `shares` by that
    summary, and then for their `blend`. What must outlast a restart belongs into `progress`.

    Args:
        scorer: has the site's plan and task.
        networks: applies and trains the networks of the federation's inputs.
        make: makes the learner of a network with other inputs.
        skips_blend: whether a single network gets all the weight.

    Attributes:
        next_round: the round that the federated network would be trained in next.
    """

    own_models: type[OwnModels] = OwnModels
    spent = 0.0
    """The epsilon that the models from sums have cost this peer in a simulation."""

    def __init__(
        self,
        scorer: Scorer,
        index: int,
        data: PeerData,
        networks: Networks,
        *,
        make: MakeLearner,
        progress: Progress,
        skips_blend: bool,
    ) -> None:
        self.progress = progress
        self.alone = self.own_models(
            scorer.plan, index, data, networks, make=make, progress=progress, scorer=scorer
        )
        self._plan = scorer.plan
        self._task = scorer.task
        self._index = index
        self._data = data
        self._networks = networks
        self._skips_blend = skips_blend
        self.next_round = self._plan.validated_until + 1
        self._heavy: tuple[Network, Network] | None = None  # before and after the tuning
        self._light: tuple[Network, Network] | None = None

    @property
    def gives_rows(self) -> bool:
        """Whether this site takes part in fits from sums."""
        return False

    # Before the validation rows are trained on

    @property
    def names(self) -> list[str]:
        """The candidates that get a weight by their validation errors, in their order."""
        names = [n for n in summarised(self._plan) if isinstance(CANDIDATES[n], NetworkCandidate)]
        if not self._plan.tailors_blend:  # that tuning is costly
            names.remove(TUNED_HEAVILY)
        return names

    @property
    def measured(self) -> list[str]:
        """The candidates that are made to measure their validation errors, in their order."""
        return self.names

    def make(self, name: str, federated: Network, track: str) -> Blend:
        """Return a candidate that has learned from the samples of the `track`."""
        if name == NETWORK and self._skips_blend:
            return _without_second(self.alone.blend({NETWORK: 1.0}, track))
        if name == NETWORK:
            return self.alone.blend(self.alone.shares, track)
        entry = CANDIDATES[name]
        if not isinstance(entry, NetworkCandidate):
            return self.alone.blend({name: 1.0}, track)
        if name in UNSPOILED:
            # A site that has missed the early round still measures as many candidates.
            early = self.progress.early if name == STOPPED_EARLY else None
            return Blend({name: 1.0}, {name: early or self._networks.initial()})
        plan = plan_of_track(self._plan, track)
        if name == TUNED_HEAVILY and self._plan.tailors_blend:
            federated = self._tuned_heavily(federated, plan)
        elif entry.tuning == 1:
            lightly = self._tuned_lightly(federated, plan)
            federated = self._networks.softened(lightly, entry.softening)
        elif entry.tuning:
            federated = tuned(self._networks, federated, plan, entry.tuning)
        return Blend({name: 1.0}, {name: federated})

    def _tuned_lightly(self, federated: Network, plan: Plan) -> Network:
        """The `SOFTENED` candidates come of it, too, so it is kept until `forget`."""
        if self._light is None or self._light[0] is not federated:
            if has_own_step(self._networks.learner):
                network = tuned_by_step(self._networks, federated, plan, self.next_round)
            elif self._plan.tailors_blend:
                network = self._halfway(federated, self._tuned_heavily(federated, plan))
            else:
                network = tuned(self._networks, federated, plan, 1)
            self._light = federated, network.set_aside()
        return self._light[1]

    def _tuned_heavily(self, federated: Network, plan: Plan) -> Network:
        """Return `tuned_heavily`. Two candidates come of it, so it is kept until `forget`."""
        if self._heavy is None or self._heavy[0] is not federated:
            self._heavy = federated, tuned_heavily(self._networks, federated, plan).set_aside()
        return self._heavy[1]

    def _halfway(self, federated: Network, heavy: Network) -> Network:
        """Return the mean of a network's weights before and after its tuning, which costs no
        training (M. Wortsman et al., "Robust fine-tuning of zero-shot models", 2022)."""
        mean = Network(federated.vector + heavy.vector, heavy.local)
        mean.vector[:] /= np.float32(2)
        unload_pages()
        return self.with_own_statistics(mean)

    def with_own_statistics(self, network: Network) -> Network:
        """Return a network with this site's BatchNorm statistics, where these help."""
        return with_own_statistics(self._networks, network, self._plan, self._index)

    def forget(self) -> None:
        """Free the networks that only the making of the candidates has needed."""
        self._heavy = self._light = None

    def further_errors(self, _rows: Indices, /) -> dict[str, Array]:
        """Return the residuals [m, k] of the other candidates on some training rows [m]."""
        return {}

    def errors_on_all(self, federated: Network, shape: tuple[int, ...]) -> dict[str, Array]:
        """Return the summary's entry `weights.ON_ALL`: equal residuals of a `shape` [m, k], which
        err as much as the `federated` network does on training and validation samples together."""
        if self.alone.has_estimators or not shape[0]:
            return {}
        errors = self.alone.errors(Blend({FEDERATED: 1.0}, {FEDERATED: federated}), self._all_rows)
        return {weights.ON_ALL: np.full(shape, np.sqrt(np.square(errors).mean()))}

    def training_error(self, made: Made, name: str) -> float:
        """Return the mean squared error of a finished candidate on the site's samples."""
        return float(np.square(self.alone.errors(made(name), self._all_rows)).sum(axis=1).mean())

    @property
    def _all_rows(self) -> Indices:
        count = len(self._data.train_y)
        return np.arange(0, count, count // MOST_SAMPLES + 1)

    def folds(self) -> ErrorSummary | None:
        """Return the summary of the candidates `ON_FOLDS`, if there are common models."""
        return None

    # When a period ends

    def shares(self, made: Made, advice: weights.Advice) -> dict[str, float]:
        """Return the positive weights of the candidates, by name."""
        assert self.progress.summary is not None
        return self._stacked(self.names, self.progress.summary, made, advice)

    def _stacked(
        self, names: Sequence[str], own: ErrorSummary, made: Made, advice: weights.Advice
    ) -> dict[str, float]:
        """Return the positive weights of some candidates, by their errors in the site's summary."""
        shares = self._least_in_error(names, own, made, advice)
        rivals = own.only([name for name in names if name in own.names])
        if INITIAL not in rivals.names or not (skill := self.alone.initial_skill()):
            return shares
        brought = weights.Brought(skill, classifies=self._task is CLASSIFICATION)
        guarded = weights.with_initial(shares, rivals, advice.pooled, brought)
        if self._skips_blend:
            return {INITIAL: 1.0} if keeps_initial(guarded) else shares
        return guarded

    def _least_in_error(
        self, names: Sequence[str], own: ErrorSummary, made: Made, advice: weights.Advice
    ) -> dict[str, float]:
        # The summary may be a stored one, of other candidates than the site makes now.
        needless = self._needless(own, advice)
        is_unlike = self.is_unlike_others(own, advice)
        names = [name for name in names if name in own.names and name not in needless]
        own = own.only(names)
        pooled = advice.pooled
        if pooled is not None and self._plan.has_sums:
            pooled = pooled.only([name for name in names if name in pooled.names])
        allowed = [names.index(name) for name in self.allowed(made, advice, own)]
        if self._skips_blend:
            networks = [at for at in allowed if isinstance(CANDIDATES[names[at]], NetworkCandidate)]
            return {names[weights.best_of(own, pooled, networks)]: 1.0}
        while True:
            found = weights.blend_weights(
                own,
                None if is_unlike else pooled,
                allowed or [names.index(NETWORK)],
                wary=self.alone.has_estimators or is_unlike,
                tailored=self._plan.tailors_blend,
            )
            shares = {names[at]: float(found[at]) for at in np.flatnonzero(found)}
            doubted = [name for name in shares if name not in (NETWORK, weights.SUMS)]
            unfit = [name for name in doubted if self._is_unfit(made(name))]
            if not unfit:
                return shares
            allowed = [at for at in allowed if names[at] not in unfit]

    def is_unlike_others(self, own: ErrorSummary, advice: weights.Advice) -> bool:
        """See `weights.is_unlike_others`."""
        return weights.is_unlike_others(own, advice.pooled, len(self._all_rows))

    def allowed(self, made: Made, advice: weights.Advice, own: ErrorSummary) -> list[str]:
        """Return the candidates of the site's `own` summary that it may end with."""
        names = [name for name in own.names if name != STOPPED_EARLY or self.progress.early]
        if advice.own_only or self._is_spoiled(made(FEDERATED), own):
            return [name for name in names if name in (NETWORK, weights.SUMS, INITIAL)]
        if own.rows < LEAST_SHARED:
            # The others' own models have had more rows: their errors tell nothing of this peer's.
            return [name for name in names if name != NETWORK]
        return names

    def _needless(self, own: ErrorSummary, advice: weights.Advice) -> set[str]:
        """Return the networks that get no weight. Of the `UNSPOILED` ones, one is wanted only where
        it errs less than every other candidate. Of the `SOFTENED` ones, one is wanted only where it
        errs less than the network that it comes of."""
        names = [name for name in own.names if name in CANDIDATES or name == weights.SUMS]
        if self.progress.early is None and STOPPED_EARLY in names:
            names.remove(STOPPED_EARLY)
        needless = {*UNSPOILED, *SOFTENED}
        for wanted, rivals in ((UNSPOILED, names), (SOFTENED, (TUNED_LIGHTLY, *SOFTENED))):
            places = [place for place, name in enumerate(names) if name in rivals]
            if own.rows and set(wanted).intersection(names):
                best = names[weights.best_of(own.only(names), advice.pooled, places)]
                needless -= {best} & {*wanted}
        return needless

    def _is_spoiled(self, federated: Blend, summary: ErrorSummary) -> bool:
        """Tell whether the federated model has become far worse on the validation rows, although it
        has since been trained on them."""
        rows = self.alone.validation
        before = summary.only([FEDERATED]).products[0, 0]
        errors = self.alone.errors(federated, rows)
        return weights.is_far_worse(np.square(errors).sum(), len(rows) * before)

    def _is_unfit(self, _candidate: Blend, /) -> bool:
        """Tell whether a finished candidate has to give up the weight that it has got."""
        return False

    def blend(self, made: Made, shares: Mapping[str, float]) -> Blend:
        """Return the blend of the candidates that have a share."""
        found = {name: made(name) for name in shares}
        if 0 < shares.get(NETWORK, 0) < _MIXED_ENOUGH:
            found[NETWORK] = _without_second(found[NETWORK])
        weighed: dict[str, float] = defaultdict(float)
        for name, share in shares.items():
            for part, weight in found[name].weights.items():
                weighed[part] += share * weight
        parts = {n: part for name in shares for n, part in found[name].parts.items()}
        # In the order in which a stored blend is read, so that it adds up to the same bits.
        names = [name for name in CANDIDATES if name in parts]
        blend = Blend(
            {name: weighed[name] for name in names},
            {name: parts[name] for name in names},
            next((own.own for own in found.values() if own.own is not None), None),
            *(Bounds() if self._skips_blend else self.alone.bounds),
        )
        if self._task is not REGRESSION or self._skips_blend:
            return blend
        validated = self.progress.validated
        errors = blended(validated if shares.keys() <= validated.keys() else {}, shares)
        return replace(blend, margins=self._margins(blend, errors))

    def _margins(self, _blend: Blend, validated: Array, /) -> Margins | None:
        """Return the margins of a regression's blend, which has these validation errors [m]."""
        return Margins.alike(validated)
