"""The rows that a program adds up over all members.

Whatever is added up over rows is an integer. Such a sum does not depend on its order, so a
simulation, whose program has the rows of all sites, gets the same bits as live peers, whose
programs have one site each.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from hashlib import sha256
from typing import NamedTuple

import numpy as np

from peer.base.rng import Purpose, generator
from peer.masking.requests import Numbers, Program, Regrouped, Sum
from peer.plan.tables.common import MANY_MEMBERS
from peer.plan.tables.data import Encoding

FOLDS = 5
"""Each model is fitted so many times in the same sums, each time without one fold of the rows."""
LARGEST_GRADIENT = 8.0
"""A row's gradient is clipped to this, so that no sum wraps around."""
SITE_ROWS = 10.0
"""[choice] A site's intercept is shrunk towards 0 as if by so many rows."""
X_UNIT = 2.0**8
_W_UNIT = 2.0**16
_LARGEST_X = 16.0
LARGEST_W = 64.0
"""Inputs and weights of a linear model are bounded, and whole multiples of one over their unit. So
their products add up exactly in float64, in any order."""


class Site(NamedTuple):
    """The training rows of a `member`: inputs `x` [m, inputs], labels `y` [m] (classes or
    standardised numbers), and each row's `fold` [m] and class `weight` [m]. `classes` is 1 for
    numbers. `pretrained`: the inputs are the features of a pretrained model. The `secret` decides
    which rows a sum is of, so that nobody else knows it. The `encoding` has made the inputs."""

    member: int
    x: Numbers
    y: Numbers
    fold: Numbers
    weight: Numbers
    classes: int
    pretrained: bool = False
    secret: int = 0
    encoding: Encoding | None = None


def outputs_of(classes: int) -> int:
    """Return q, the outputs of a model: one for numbers and for two classes, else one a class."""
    return classes if classes > 2 else 1


class Rows:
    """The rows [m] of the `sites` that one program has, in fit number `serial` of the `members`.

    Outputs and gradients are [FOLDS, q, m]. `held` [FOLDS, m] marks the rows that each fold leaves
    out.
    """

    def __init__(
        self, sites: Sequence[Site], members: Sequence[int], seed: int, serial: int
    ) -> None:
        self.members = tuple(members)
        self.sites = sites
        self.serial = serial
        self.counts: dict[tuple[int, ...], int] = {}  # the drawn rows of a list of members
        self.site_rows = SITE_ROWS  # or fewer: see `peer.tables.common.levels`
        self.gram: Numbers | None = None  # of all members' inputs, once it has been summed
        self.words = 0  # of 32 bits, in all totals that have been `summed`
        self._seed = seed
        self._circle: tuple[int, ...] | None = None  # the members whose rows count, if not all
        self.x = np.concatenate([site.x for site in sites])
        self.sizes = np.array([len(site.y) for site in sites])
        self.starts = self.sizes.cumsum() - self.sizes
        self.weight = np.concatenate([site.weight for site in sites]).astype(np.float32)
        self.held = np.concatenate([site.fold for site in sites]) == np.arange(FOLDS)[:, None]
        self.classes = sites[0].classes
        y = np.concatenate([site.y for site in sites])
        self.q = outputs_of(self.classes)
        self.y = (y == np.arange(self.q)[:, None] if self.q > 1 else y[None]).astype(np.float32)
        self.curvature = 1.0 if self.classes == 1 else 0.25
        """The Hessian of a typical row, by which penalties are stated in rows."""
        self.damping = 1.5 if self.q > 1 else 1
        """[choice] The classes of a softmax pull at each other, so each takes a shorter step."""

    def among(self, circle: Sequence[int], sites: Sequence[Site]) -> Rows:
        """Return the rows of other `sites` in the same fit, with other draws. Only those of a
        `circle` of members count."""
        rows = Rows(sites, self.members, self._seed, self.serial)
        rows.site_rows = self.site_rows
        rows._circle = tuple(circle)
        return rows

    def summed(self, question: Callable[[], Sum]) -> Program[Sum]:
        """Return the totals of a question. After a lost step it is put anew to those who remain."""
        while isinstance(answer := (yield question()), Regrouped):
            self.members = answer.members
        self.words += answer.small.size + 2 * answer.large.size
        return answer

    def shared_draws(self, step: int) -> np.random.Generator:
        """Return a generator that all members have alike."""
        return generator(self._seed, Purpose.SUMS, t=self._key(step))

    def secret_draws(self, site: Site, step: int) -> np.random.Generator:
        """Return a generator that only this site has."""
        key = self._key(step, self.serial, site.member, site.secret)
        return generator(self._seed, Purpose.SUMS, t=key)

    def draw(self, step: int) -> Numbers:
        """Return a number in [0, 1) for each fold and row, [FOLDS, m], which picks or weighs it.

        Another list of members, or another fit, gives other numbers. Otherwise two totals could
        differ by exactly the answer of the one member that has gone, or has new rows.
        """
        draws = [self.secret_draws(site, step) for site in self.sites]
        sizes = zip(draws, self.sizes, strict=True)
        return np.hstack([rng.random((FOLDS, size), np.float32) for rng, size in sizes])

    def _key(self, *numbers: int) -> int:
        stated = np.array([*numbers, *self.members, *(self._circle or ())], "<i8")
        return int.from_bytes(sha256(stated.tobytes()).digest()[:8])

    @property
    def has_few_members(self) -> bool:
        """Whether one member might solve two sums for the others' figures: see `MANY_MEMBERS`."""
        return len(self._circle or self.members) < MANY_MEMBERS

    @property
    def present(self) -> Numbers:
        """Whether the site of each row [m] is still among the members."""
        counted = self._circle or self.members
        return np.repeat([site.member in counted for site in self.sites], self.sizes)

    def outputs(self, w: Numbers) -> Numbers:
        """Return the outputs of linear models with the weights [FOLDS, q, inputs + 1]."""
        whole = np.rint(w.astype(np.float64) * _W_UNIT).reshape(-1, w.shape[2])
        z = whole @ self.whole_x.T / (_W_UNIT * X_UNIT)
        return np.asarray(z, np.float32).reshape(len(w), self.q, -1)

    @cached_property
    def whole_x(self) -> Numbers:
        """The inputs and a 1, [m, inputs + 1], in whole multiples of 1 / `X_UNIT`."""
        x = np.ones((len(self.x), self.x.shape[1] + 1))
        encoding = self.sites[0].encoding or Encoding()
        largest = max([_LARGEST_X, *(column.clip or 0 for column in encoding.columns)])
        x[:, :-1] = self.x.clip(-largest, largest)
        return np.asarray(np.rint(x * X_UNIT))

    def scores(self, z: Numbers) -> Numbers:
        """Return the numbers or probabilities of outputs `z`."""
        if self.classes == 1:
            return z
        if self.q == 1:
            return np.asarray(1 / (1 + np.exp(-z.clip(-30, 30))))
        odds = np.exp(z - z.max(axis=1, keepdims=True))
        return np.asarray(odds / odds.sum(axis=1, keepdims=True))

    def gradients(self, z: Numbers, weight: Numbers, unit: float) -> tuple[Numbers, Numbers]:
        """Return the negative gradient of each row's loss at `z`, and the diagonal of its Hessian,
        times the `weight` [FOLDS, m], as whole multiples of 1 / `unit`."""
        scores = self.scores(z)
        scale = weight[:, None] * np.float32(unit)
        gradients = (self.y - scores).clip(-LARGEST_GRADIENT, LARGEST_GRADIENT)
        hessians = np.ones_like(scores) if self.classes == 1 else scores * (1 - scores)
        return np.rint(gradients * scale), np.rint(hessians * scale)

    def error(self, z: Numbers) -> int:
        """Return the summed squared error of outputs `z` on the rows that their folds leave out, in
        millionths."""
        return int(self._row_errors(z).sum())

    def site_errors(self, z: Numbers) -> Numbers:
        """Return each site's part [sites] of the `error`."""
        return np.asarray(np.add.reduceat(self._row_errors(z), self.starts))

    def _row_errors(self, z: Numbers) -> Numbers:
        fold = self.held.argmax(axis=0)
        unseen = np.take_along_axis(z, fold[None, None], axis=0)
        squares = np.square(self.y - self.scores(unseen))[0].clip(max=LARGEST_GRADIENT**2)
        millionths = np.rint(squares * self.weight * self.present * 1e6).astype(np.int64)
        return np.asarray(millionths.sum(axis=0))

    def by_row(self, intercepts: Numbers) -> Numbers:
        """Return the sites' `intercepts` [FOLDS, q, sites] for each of their rows."""
        return np.repeat(intercepts, self.sizes, axis=2)

    def shifted(self, z: Numbers) -> Numbers:
        """Return outputs `z` with the intercept that each site has beside them in each fold."""
        return np.asarray(z + self.by_row(self.intercepts(z, None, ~self.held * self.weight, 8)))

    def intercepts(
        self, z: Numbers, before: Numbers | None, weight: Numbers, steps: int = 1
    ) -> Numbers:
        """Return each site's intercept [FOLDS, q, sites] beside outputs `z`, after some Newton
        `steps` from `before`. It never leaves the site."""
        found = np.zeros((FOLDS, self.q, len(self.sizes)), np.float32) if before is None else before
        unit = 2.0**14
        penalty = self.site_rows * self.curvature
        for _ in range(steps):
            sum_gradients, sum_hessians = (
                np.add.reduceat(part, self.starts, axis=2, dtype=np.float64) / unit
                for part in self.gradients(z + self.by_row(found), weight, unit)
            )
            step = (sum_gradients - penalty * found) / (sum_hessians * self.damping + penalty)
            found = (found + (step if self.classes == 1 else step.clip(-1, 1))).astype(np.float32)
        return found
