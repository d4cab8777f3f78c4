"""The figures of real peers that no device could know: common test scores and consensus distance.

In each evaluated round a peer leaves a file with its parameters and its common scores in its state
directory, before it writes that round's row. The script runner takes the file when it sees the row.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from pathlib import Path
from typing import cast

from safetensors import safe_open
from safetensors.numpy import save

from peer.base.files.atomic import write_atomically
from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.data.dataset.partition import to_inputs
from peer.errors import UserError
from peer.learning.from_samples import load_data
from peer.learning.kinds.kind import kind_of
from peer.learning.learner import Learner, Scores, Vector, WithOtherTests
from simulations.engine.common_samples import common_tests, has_own_tests
from simulations.engine.shares import Holding
from simulations.scenarios.run_figures import common_columns, is_evaluated
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.consensus import Consensus

Columns = dict[str, float | None]
_PARAMETERS, _COMMON, _FAILURE = "parameters", "common", "failure"


def _file_of(state: Path, t: int) -> Path:
    return state / f"measured-{t}.safetensors"


class PeerGauge:
    """Measures the models of peer `index`, in its process, and writes to its `state` directory."""

    def __init__(
        self, scenario: Scenario, index: int, sources: Sources, state: Path, evaluate_every: int
    ) -> None:
        self._plan = scenario.plan
        self._index = index
        self._sources = sources
        self._state = state
        self._evaluate_every = evaluate_every
        self._before_absence = {away.first - 1 for away in scenario.absences}

    def is_due(self, t: int) -> bool:
        """Tell whether the peer is tested in round t. Its last score counts while it is away."""
        return is_evaluated(self._plan, t, self._evaluate_every) or t in self._before_absence

    def measure(self, t: int, learner: Learner, model: Vector, own: Scores, cluster: int) -> None:
        """Leave the file of the `model` [e] of round t, which has the scores `own` at this peer."""
        told = {}
        try:
            if (common := self._common_scores(learner, model, own, cluster)) is not None:
                told[_COMMON] = json.dumps(common_columns(common))
        except UserError as error:
            told[_FAILURE] = error.message
        is_measured = is_evaluated(self._plan, t, self._evaluate_every)
        parameters = model[: learner.manifest.trainable if is_measured else 0]
        write_atomically(_file_of(self._state, t), save({_PARAMETERS: parameters}, told))

    def _common_scores(
        self, learner: Learner, model: Vector, own: Scores, cluster: int
    ) -> Scores | None:
        plan, sources = self._plan, self._sources
        kind = kind_of(sources)
        if not kind.reads_samples:
            return None
        if not has_own_tests(plan):
            return own
        if not kind.scores_outputs:
            return None
        dataset = load_data(plan, sources, shared=True)
        tests = common_tests(dataset, plan, [Holding(self._index, cluster)])
        if not tests:
            return None
        x, y = tests[cluster]
        return cast(WithOtherTests, learner).evaluate_on(model, to_inputs(x, dataset.scale), y)


class Measurements:
    """What the peers of a run have measured.

    Attributes:
        consensus: has the parameters of the evaluated rounds.
        common: the scores on the common test set, by round and peer.
    """

    def __init__(self) -> None:
        self.consensus = Consensus()
        self.common: dict[tuple[int, int], Columns] = {}
        self._finished: dict[int, int] = {}

    def take(self, i: int, t: int, state: Path) -> None:
        """Peer i has finished round t: take its file from its `state`, if there is one."""
        is_repeated = t <= self._finished.get(i, 0)  # it was killed between row and checkpoint
        self._finished[i] = t
        file = _file_of(state, t)
        if not file.exists():
            return
        with safe_open(file, framework="numpy") as opened:
            told = opened.metadata() or {}
            parameters = opened.get_tensor(_PARAMETERS)
        file.unlink()
        if len(parameters) and not is_repeated:
            self.consensus.add(t, parameters)
        if _COMMON in told:
            self.common[t, i] = json.loads(told[_COMMON])
        if _FAILURE in told:
            warn_once(f"the common test set is left out, because on it {told[_FAILURE]}")

    def close_rounds(self, awaited: Iterable[int]) -> None:
        """Free the memory of the rounds that all `awaited` peers have left behind."""
        self.consensus.close(min((self._finished.get(i, 0) for i in awaited), default=0) - 1)
