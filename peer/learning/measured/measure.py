"""Calls the user's `evaluate`, and reads the numbers that it returns."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final, NamedTuple

import numpy as np
import torch
from torch import nn

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import user_code_errors
from peer.compute.seeding import generators_left, seeded
from peer.data.dataset.dataset import Array
from peer.errors import EvaluationError, UserError
from peer.learning.learner import Scores
from peer.learning.measured.parts import half_of
from peer.learning.opaque.counting import samples_in
from peer.learning.opaque.loaders import length_of
from peer.learning.task_check import UNNAMED, asking_for_metric, metric_name, nearest_name
from peer.metrics.headline import headline_named, headline_of
from peer.metrics.rows import MetricRow
from peer.plan import Plan

MOST_NUMBERS: Final = 32
"""[choice] Named numbers that are reported; every row of a run has them."""
FEW_VALUES: Final = 3
"""[choice] So many values are more likely different measures than those of samples."""
_COLUMNS: Final = {*MetricRow.model_fields, "round", "node", "graph", "method", "seed", "site"}
"""Names that exported tables use already."""
_FORMS: Final = "return a number, a dict of numbers by name, or an array with one for each sample"


class Result(NamedTuple):
    """What one call of `evaluate` has returned.

    `merit` is the number that decides, in the user's unit and with the sign that makes larger
    better. It is NaN if it is not finite.
    `of_samples` [m] has the merit of each sample, if `evaluate` gives that.
    """

    numbers: dict[str, float]
    merit: float
    of_samples: Array | None = None


class Measure:
    """The user's `evaluate`, of whose numbers the plan's headline metric decides. If it
    `is_logged`, the user has written a `validation_step` in its place."""

    def __init__(
        self, evaluate: Callable[[nn.Module, Any], Any], plan: Plan, *, is_logged: bool = False
    ) -> None:
        self.evaluate = evaluate
        self._gives = "validation_step logs" if is_logged else "evaluate returns"
        self._direction = plan.task.direction
        self._has_mean: dict[str, bool] = {}  # by the name of an array, once that is known
        self._is_named = plan.task.metric is not None
        self.headline = headline_of(plan)
        self._in_percent: set[str] = set()

    def of(self, module: nn.Module, loader: Any) -> Result:
        """Return the result of a module on a loader. Every call has the same random draws, those of
        the seed 0, so that two networks meet the same batches.

        Raises EvaluationError when `evaluate` fails, and UserError when it returns no such number.
        """
        arrays = self._with_means(self._named(self.call(module, loader)), module, loader)
        with np.errstate(all="ignore"):
            means = {name: float(values.mean()) for name, values in arrays.items()}
        numbers = {name: self._as_share(name, mean) for name, mean in means.items()}
        merits = self.headline.sign * arrays[self.headline.name]
        if not np.isfinite(merits).all():
            return Result(numbers, math.nan)
        is_of_samples = merits.size > 1 and samples_in(loader) in (None, merits.size)
        return Result(numbers, float(merits.mean()), merits if is_of_samples else None)

    def call(self, module: nn.Module, loader: Any, *, is_loader: bool = True) -> Any:
        """Return what `evaluate` returns. Unless it `is_loader`, only `evaluate` touches the second
        argument. Raises EvaluationError."""
        with (
            user_code_errors("evaluate failed", kind=EvaluationError),
            seeded(0),
            generators_left(loader if is_loader else None),
            torch.enable_grad(),
        ):
            return self.evaluate(module, loader)

    def _with_means(
        self, arrays: dict[str, Array], module: nn.Module, loader: Any
    ) -> dict[str, Array]:
        """Return the arrays whose mean is a number: those with values of samples, batches or other
        parts of the loader. Raises UserError if the deciding one is none."""
        samples = samples_in(loader)
        sizes = {name: values.size for name, values in arrays.items() if values.size > 1}
        for name, size in sizes.items():
            if samples is not None and size >= samples and size > FEW_VALUES:
                self._has_mean.setdefault(name, True)
        if unknown := sizes.keys() - self._has_mean.keys():
            of_half = self._sizes_on_half(module, loader)
            for name in unknown:
                size = sizes[name]
                if name in of_half:
                    self._has_mean[name] = of_half[name] != size
                else:
                    self._has_mean[name] = size > FEW_VALUES or size in (samples, length_of(loader))
        left_out = [name for name in sizes if not self._has_mean[name]]
        for name in left_out:
            fault = f"evaluate returns {sizes[name]} values as {name}, "
            fault += "which are not one for each sample or batch"
            if name == self.headline.name:
                raise UserError(fault, "return a dict of numbers by name, or the values' mean")
            warn_once(f"{fault}, so they are left out; give each a name, or return their mean")
        return {name: values for name, values in arrays.items() if name not in left_out}

    def _sizes_on_half(self, module: nn.Module, loader: Any) -> dict[str, int]:
        """Return how many values each name has on half a loader; nothing if that fails."""
        with suppress(UserError):
            with user_code_errors("the loader failed"), seeded(0), generators_left(loader):
                half = half_of(loader)
            if half is not None:
                arrays = self._named(self.call(module, half))
                return {name: values.size for name, values in arrays.items()}
        return {}

    def scores(self, result: Result) -> Scores:
        """Return a result as a row has it."""
        numbers = dict(result.numbers)
        accuracy = numbers.pop("accuracy", math.nan)
        loss = numbers.pop("loss", math.nan)
        named = {name: value if math.isfinite(value) else None for name, value in numbers.items()}
        return Scores(accuracy if math.isfinite(accuracy) else None, loss, named=named)

    def _named(self, returned: Any) -> dict[str, Array]:
        """Return the values [m] of each name, the deciding ones first."""
        deciding = self.headline.name
        if hasattr(returned, "_asdict"):
            returned = returned._asdict()
        if not isinstance(returned, Mapping):
            if (values := _values(returned)) is None:
                raise UserError(f"evaluate returned a {type(returned).__name__}", _FORMS)
            if not self._is_named:
                if 1 < values.size <= FEW_VALUES:
                    raise UserError(f"evaluate returns {values.size} values without names", _FORMS)
                raise asking_for_metric(
                    "evaluate returns a number without a name, and nothing says whether more of "
                    "it is better"
                )
            return {deciding: values}
        found = {_reported_name(key): _values(value) for key, value in returned.items()}
        arrays = {name: values for name, values in found.items() if values is not None}
        if deciding == UNNAMED and len(arrays) == 1:
            arrays[UNNAMED] = next(iter(arrays.values()))
        if deciding not in arrays:
            returned_names = shown([*arrays]) or "no number"
            has_name = self._is_named and deciding != UNNAMED
            lack = f"the metric is {deciding}" if has_name else "no metric is named"
            raise asking_for_metric(
                f"{self._gives} {returned_names}, but {lack}",
                nearest_name(deciding, arrays),
                self._direction,
            )
        names = [*dict.fromkeys([deciding, *arrays])]
        if len(names) > MOST_NUMBERS:
            warn_once(f"only the first {MOST_NUMBERS} numbers of evaluate are reported")
        return {name: arrays[name] for name in names[:MOST_NUMBERS]}

    @property
    def to_score(self) -> float:
        """The factor that makes a score of a merit. Only a score above 1 shows that it is in
        percent, so choices go by merits, which that finding does not change."""
        return self.headline.sign / (100 if self.headline.name in self._in_percent else 1)

    def _as_share(self, name: str, value: float) -> float:
        """Return an accuracy, or another metric that is shown in percent, from 0 to 1."""
        if not headline_named(name).share:
            return value
        if value < 0 or value > 100:
            raise UserError(
                f"evaluate returns {value:g} as {name}, which is no share",
                "give that number another name",
            )
        if value > 1 + 1e-6:
            self._in_percent.add(name)
            warn_once(f"evaluate's {name} exceeds 1, so it is read as percent")
        return min(value / 100 if name in self._in_percent else value, 1.0)


def _reported_name(key: object) -> str:
    name = metric_name(re.sub(r"\s+", " ", str(key)))
    return f"eval_{name}" if name in _COLUMNS - {"accuracy", "loss"} else name


def _values(given: Any) -> Array | None:
    """Return a number or a flat array as values [m]; None for anything else."""
    if isinstance(given, torch.Tensor):
        given = given.detach().cpu().double()
    if isinstance(given, tuple | str | None):  # a tuple is usually (loss, accuracy)
        return None
    try:
        values = np.asarray(given, np.float64)
    except (TypeError, ValueError, RuntimeError):
        return None
    return values.reshape(-1) if values.size and values.squeeze().ndim <= 1 else None
