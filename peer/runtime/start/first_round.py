"""One step and one evaluation of the user's code, for a person to look at. Nothing is stored."""

from __future__ import annotations

import functools
import math
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from peer.learning.learner import ATTRIBUTES, Learner, Vector, Wrapper, has_own_step, local_state
from peer.learning.task_check import metric_name
from peer.plan import Plan
from peer.runtime.start.needs import Timed, timed
from peer.settings import PeerSettings


@dataclass
class Stepped:
    """What round 1 has done to w_0, which has so many `weights` and the Euclidean `norm`.

    `moved` is their distance from w_0. `kept` and `lost` name what the step has left on the module,
    by whether a checkpoint can hold it. If it `has_imported` modules, the `seconds` include that.
    """

    seconds: float
    weights: int
    norm: float
    moved: float
    returned: dict[str, float]
    kept: list[str]
    lost: list[str]
    has_imported: bool = False


@dataclass
class Evaluated:
    """The `numbers` of an evaluation on the loader of a `side`. A number without a name has the
    empty one. `is_guessed`: they are panmesh's, and not those of the user's `evaluate`."""

    seconds: float
    side: str
    numbers: dict[str, float]
    is_guessed: bool = False


@dataclass
class FirstRound:
    """Give a learner the settings of `watching`, and then `run` it. What has succeeded stays in
    `stepped` and `evaluated`, also if something later fails."""

    stepped: Stepped | None = None
    evaluated: Evaluated | None = None
    timed: Timed | None = None
    is_opaque: bool = False
    has_begun: bool = False
    _returned: dict[str, dict[str, float]] = field(default_factory=dict)

    def watching(self, settings: PeerSettings) -> PeerSettings:
        """Return the settings with a step that notes what the user's returns. Raises UserError."""
        from peer.compute.module_step import is_by_module

        sources = settings.sources
        self.is_opaque = sources.is_opaque
        step = sources.load_step()
        if step is None or is_by_module(step):
            return settings
        return settings.with_sources(sources.changed(step=self._noting("step", step)))

    def _noting(self, part: str, function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def call(*arguments: Any) -> Any:
            returned = function(*arguments)
            self._returned.setdefault(part, numbers_in(returned))  # later calls are checks
            return returned

        return call

    def run(self, learner: Learner, plan: Plan | None = None) -> None:
        """Train and score an unused learner, if the user's code does either. A large one is also
        `timed`, if its `plan` is known. Raises UserError."""
        self._try_own_code(learner)
        if plan is not None:
            self.timed = timed(learner, plan, has_trained=self.has_begun)

    def _try_own_code(self, learner: Learner) -> None:
        from peer.learning.measured.learner import Measured

        layers = [learner]
        while isinstance(layers[-1], Wrapper):
            layers.append(layers[-1].whole)
        measured = next((layer for layer in layers if isinstance(layer, Measured)), None)
        trainer = layers[-1]  # the others would train further networks beside this one
        if measured is None and not has_own_step(trainer):
            return
        self.has_begun = True
        model = self._step(trainer)
        began = time.monotonic()
        if measured is None:
            scores = trainer.evaluate(model)
            loss = None if math.isnan(scores.loss) else scores.loss
            if numbers := numbers_in({**scores.metrics, "loss": loss}):  # a doubtful guess has none
                seconds = time.monotonic() - began
                self.evaluated = Evaluated(seconds, "test", numbers, is_guessed=True)
            return
        if (measure := measured.measure) is None:
            return
        measure.evaluate = self._noting("evaluate", measure.evaluate)
        side = "validation" if measured.validates else "test"
        network, loader = measured.network(model), getattr(measured.loaders, side)
        if loader is None:
            return
        try:
            result = measured.judge.result(network, loader)
        finally:  # the numbers matter most if the plan's metric is not among them
            if "evaluate" in self._returned:
                numbers = self._returned["evaluate"]
                self.evaluated = Evaluated(time.monotonic() - began, side, numbers)
        measured.check_arguments(result, network, loader)

    def _step(self, trainer: Learner) -> Vector:
        from peer.learning.training.own_step.attributes import names_in
        from peer.learning.training.own_step.kept_state import state_dicts

        initial = trainer.initial()
        modules = len(sys.modules)
        began = time.monotonic()
        model = trainer.fit(initial, 1)
        seconds = time.monotonic() - began
        has_imported = len(sys.modules) > modules
        state = local_state(trainer)
        objects = [name.partition("/")[0] for name in state_dicts(state)]
        kept = [*filter(None, dict.fromkeys(objects)), *names_in(state.get(ATTRIBUTES))]
        weights = trainer.manifest.trainable
        self.stepped = Stepped(
            seconds,
            weights,
            norm=float(np.linalg.norm(initial[:weights])),
            moved=float(np.linalg.norm(model[:weights] - initial[:weights])),
            returned=self._returned.get("step", {}),
            kept=kept,
            lost=[name for name in getattr(trainer, "lost", []) if name not in kept],
            has_imported=has_imported,
        )
        return model


def numbers_in(returned: Any) -> dict[str, float]:
    """Return the numbers in what a function has returned, and of an array its mean. The members of
    a tuple are named by their places, and a single number has the empty name."""
    if hasattr(returned, "_asdict"):
        returned = returned._asdict()
    named: dict[str, Any] = {"": returned}
    if isinstance(returned, Mapping):
        named = {metric_name(str(name)): value for name, value in returned.items()}
    elif isinstance(returned, tuple):
        named = {f"[{place}]": value for place, value in enumerate(returned)}
    means = {name: _mean(value) for name, value in named.items()}
    return {name: mean for name, mean in means.items() if mean is not None}


def _mean(value: Any) -> float | None:
    if hasattr(value, "detach"):
        value = value.detach().cpu().double()
    if isinstance(value, str | None):
        return None
    try:
        values = np.asarray(value, np.float64)
    except (TypeError, ValueError, RuntimeError):
        return None
    return float(values.mean()) if values.size else math.nan
