"""How much epsilon a peer has spent. Imports neither torch nor, until it is asked, Opacus."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from types import ModuleType
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.errors import UserError, install
from peer.learning.training.secret_draws import normal, repeatable_uniform, system_uniform
from peer.plan import Plan, PrivacyPlan

log = logging.getLogger(__name__)

_ORDERS = [1 + x / 10 for x in range(1, 100)] + [*range(12, 64), 128, 256, 512, 1024]


class Spent(NamedTuple):
    """Steps of DP-SGD with noise multiplier `noise` (sigma) and sampling probability `rate` (q)."""

    noise: float
    rate: float
    steps: int


def spent_by(learner: object) -> float | None:
    """Return what a learner has spent of epsilon, None where it counts none."""
    spent: float | None = getattr(learner, "epsilon", None)
    return spent


class Budget:
    """The epsilon of one peer's training samples, over all its lives: what is spent stays spent.

    Raises UserError when Opacus is not installed.
    """

    def __init__(self, plan: PrivacyPlan, spent: Iterable[Spent] = ()) -> None:
        self._plan = plan
        self.spent = list(spent)
        self.epsilon = self._epsilon(self.spent)
        """What is spent of epsilon, at the plan's delta."""
        self.exhausted = False
        """Whether there was too little left of it for the last round that was asked for."""

    def check(self, rate: float, steps: int) -> None:
        """Raise UserError when nothing is spent yet and there is too little for a first round of
        so many steps on samples drawn with probability `rate`."""
        assert self._plan.noise is not None
        needed = self._epsilon([Spent(self._plan.noise, rate, steps)])
        if not self.spent and needed > self._plan.epsilon:
            raise UserError(
                f"privacy.epsilon = {self._plan.epsilon:g} is too little: one round spends "
                f"{needed:.2f}, and nothing would ever be learned",
                "more samples a peer, smaller batches, fewer epochs or more noise spend less",
            )

    def spend(self, rate: float, steps: int) -> bool:
        """Book steps on samples drawn with probability `rate`, if there is enough left for all."""
        assert self._plan.noise is not None
        *earlier, last = self.spent or [Spent(self._plan.noise, rate, 0)]
        if (last.noise, last.rate) == (self._plan.noise, rate):
            spent = [*earlier, last._replace(steps=last.steps + steps)]
        else:
            spent = [*earlier, last, Spent(self._plan.noise, rate, steps)]
        epsilon = self._epsilon(spent)
        if epsilon > self._plan.epsilon and not self.exhausted:
            log.warning(
                "%.2f of epsilon = %g is spent, a round more would make it %.2f: training stops",
                self.epsilon, self._plan.epsilon, epsilon,
            )  # fmt: skip
        self.exhausted = epsilon > self._plan.epsilon
        if not self.exhausted:
            self.spent, self.epsilon = spent, epsilon
        return not self.exhausted

    def _epsilon(self, spent: list[Spent]) -> float:
        return _epsilon(tuple(spent), self._plan.delta)


class SharedBudget:
    """The plan's `epsilon` of member `index`, which pays for sums with shared noise.

    Sums with noise multipliers sigma together are mu-GDP, where mu^2 adds up 1 / sigma^2 (J. Dong,
    A. Roth and W. Su, "Gaussian differential privacy", 2022). That is exact, and Opacus turns it
    into epsilon. `keep` stores what is spent. Raises UserError when Opacus is not installed.
    """

    exhausted = False
    """Training goes on whatever is spent: under `epsilon` no network leaves the device."""

    def __init__(
        self,
        plan: Plan,
        index: int,
        spent: Iterable[Spent] = (),
        keep: Callable[[Sequence[Spent]], None] = lambda _: None,
    ) -> None:
        assert plan.epsilon is not None
        self._plan, self._index, self._keep, self.spent = plan, index, keep, list(spent)
        self._whole = _largest_mu(plan.epsilon, plan.privacy.delta) ** 2

    @property
    def _used(self) -> float:
        return sum(own.steps / own.noise**2 for own in self.spent)

    @property
    def left(self) -> float:
        """The part of the budget that is not spent."""
        return 1 - self._used / self._whole

    @property
    def epsilon(self) -> float:
        """What is spent of epsilon, at the plan's delta."""
        return _epsilon_of(math.sqrt(self._used), self._plan.privacy.delta)

    def sigma(self, part: float) -> float:
        """Return the noise multiplier of a sum that costs this part of the whole budget, less a
        trifle, so that rounding never refuses the last part."""
        return 1 / math.sqrt(part * self._whole * (1 - 1e-6))

    def pay(self, sigma: float) -> bool:
        """Book and store one sum with this noise multiplier, if there is enough left for it."""
        if self._used + 1 / sigma**2 > self._whole:
            return False
        steps = sum(own.steps for own in self.spent if own.noise == sigma)
        spent = [*(own for own in self.spent if own.noise != sigma), Spent(sigma, 1.0, steps + 1)]
        self._keep(spent)
        self.spent = spent
        return True

    def normal(self, size: int) -> npt.NDArray[np.float64]:
        """Return so many secret standard normal numbers for the next sum."""
        plan, step = self._plan, sum(own.steps for own in self.spent)
        if plan.privacy.repeatable:
            return normal(repeatable_uniform(plan.seed, self._index, step), size)
        return normal(system_uniform, size)


@lru_cache
def _epsilon_of(mu: float, delta: float) -> float:
    is_nothing = not mu or _gdp().delta_eps_mu(eps=0, mu=mu) <= delta
    return 0.0 if is_nothing else float(_gdp().eps_from_mu(mu=mu, delta=delta))


@lru_cache
def _largest_mu(epsilon: float, delta: float) -> float:
    from scipy.optimize import brentq

    found = brentq(lambda mu: _gdp().delta_eps_mu(eps=epsilon, mu=mu) - delta, 1e-5, 100)
    return float(found) * (1 - 1e-6)


def _gdp() -> ModuleType:
    try:
        from opacus.accountants.analysis import gdp
    except ImportError:
        raise _no_opacus() from None
    module: ModuleType = gdp
    return module


def _no_opacus() -> UserError:
    return UserError(
        "the plan trains with differential privacy, and Opacus is not installed", install("dp")
    )


@lru_cache(maxsize=1024)
def _epsilon(spent: tuple[Spent, ...], delta: float) -> float:
    """Return an upper bound on the epsilon of steps (Mironov et al. 2019, by Opacus).

    Cached: it takes up to a second, and most simulated peers have spent the same.
    """
    try:
        from opacus.accountants import RDPAccountant
    except ImportError:
        raise _no_opacus() from None
    accountant = RDPAccountant()
    accountant.history = [tuple(part) for part in spent]
    return float(accountant.get_epsilon(delta, alphas=_ORDERS))
