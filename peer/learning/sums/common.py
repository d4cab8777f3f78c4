"""The common models of a federation: the program that fits them, and how they are stored."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from typing import Self

import numpy as np

from peer.learning.sums.linear import linear_model
from peer.learning.sums.rare import Hidden, rare_at_site, rare_inputs
from peer.learning.sums.rows import FOLDS, Numbers, Program, Regrouped, Rows, Site, outputs_of
from peer.learning.sums.trees import LEAVES, ROUNDS, TREES, Trees, boosted_trees
from peer.metrics.groups import Grouping
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS

MOST_MEMBERS = 1000
MOST_WEIGHTS = 100_000
"""Inputs times outputs of the largest linear model."""
MOST_CLASSES = 20
"""[choice] With more classes there are no trees, whose sums grow with the classes."""
MOST_CLASSES_ADAPTED = 50
"""The same under an adaptive plan without noise. The trees of more would exceed `LARGEST`."""
LARGEST = 16 * 2**20
"""Bytes of the largest common models."""


@dataclass(frozen=True, eq=False)
class Common:
    """What the `members` have made in the federation's fit number `serial`: the weights
    [FOLDS, q, inputs + 1] of the `linear` model, and the `trees` if there are any. `rows` is how
    many rows the trees drew, or 0 if that is not known, and `first_rows` is the same before any
    dropout. These two are not among the `tensors`."""

    serial: int
    members: tuple[int, ...]
    linear: Numbers
    trees: Trees | None
    rows: int = 0
    first_rows: int = 0
    grouping: Grouping | None = None

    @cached_property
    def digest(self) -> str:
        """What members compare. If their processors round differently, one member's bits win."""
        return digest_of(self.tensors())

    def tensors(self) -> dict[str, Numbers]:
        """Return all of it as arrays by name."""
        fit = np.array([self.serial, *self.members], np.int32)
        trees = {} if self.trees is None else self.trees._asdict()
        return {"fit": fit, "linear": self.linear, **trees}

    @classmethod
    def of(cls, tensors: Mapping[str, Numbers], inputs: int, classes: int) -> Self:
        """Return the models among `tensors`, which may come from another member. Raises ValueError
        unless they are models of so many inputs and classes (1 for numbers)."""
        q, nothing = outputs_of(classes), np.zeros(0, np.int32)
        fit, linear = tensors.get("fit", nothing), (FOLDS, q, inputs + 1)
        expected = {"fit": ("int32", (fit.size,)), "linear": ("float32", linear)}
        if "feature" in tensors:
            nodes = (min(ROUNDS, max((1, *tensors["feature"].shape[:1]))), FOLDS, TREES, LEAVES)
            expected |= {"feature": ("int16", nodes), "threshold": ("float32", nodes)}
            expected |= {"start": ("float32", linear), "values": ("float32", (*nodes, q))}
        if {name: (own.dtype.name, own.shape) for name, own in tensors.items()} != expected:
            raise ValueError("common models of another shape")
        feature = tensors.get("feature", nothing)
        is_sound = all(np.isfinite(own).all() for own in tensors.values()) and all(
            (np.abs(tensors.get(name, nothing)) <= 1e3).all()
            for name in ("linear", "start", "values")
        )
        if not is_sound or ((feature < 0) | (feature >= inputs)).any():
            raise ValueError("common models with impossible values")
        is_list = LEAST_MEMBERS < fit.size <= 1 + MOST_MEMBERS
        if not is_list or fit.min() < 0 or fit[1:].max() >= MAX_PEERS:
            raise ValueError("common models of an impossible fit")
        trees = Trees(*map(tensors.__getitem__, Trees._fields)) if feature.size else None
        return cls(int(fit[0]), tuple(fit[1:].tolist()), tensors["linear"], trees)


def digest_of(tensors: Mapping[str, Numbers]) -> str:
    """Return 32 hexadecimal digits that stand for some arrays."""
    parts = (name.encode() + tensors[name].tobytes() for name in sorted(tensors))
    return sha256(b"".join(parts)).hexdigest()[:32]


def can_fit(inputs: int, classes: int) -> bool:
    """Tell whether rows of so many inputs and classes get common models."""
    return (inputs + 1) * outputs_of(classes) <= MOST_WEIGHTS


def common_models(
    sites: list[Site],
    seed: int,
    members: tuple[int, ...],
    serial: int,
    *,
    counts_inputs: bool = True,
    adaptive: bool = False,
) -> Program[Common]:
    """Fit the common models of the `members`, of whose `sites` this program has the rows.

    Rare inputs stay out: see `peer.learning.sums.rare`, and `Meeting.counts_inputs`. After a
    dropout they are counted again, and if more have become rare, the fit begins anew.
    `adaptive` is the plan's key.
    """
    if sites[0].pretrained:  # every row has all features
        return (yield from _fitted(Rows(sites, members, seed, serial), adaptive=adaptive))
    if not counts_inputs:
        sites = [rare_at_site(site).applied_to(site) for site in sites]
        return (yield from _fitted(Rows(sites, members, seed, serial), adaptive=adaptive))
    fit: Program[Common] | None = None
    hidden = Hidden()
    while True:
        while isinstance(rare := (yield from rare_inputs(sites, members)), Regrouped):
            members = rare.members
        try:
            if fit is not None and hidden.covers(rare):
                question = fit.send(Regrouped(members))
            else:
                hidden = rare
                fit = _fitted(
                    Rows([*map(hidden.applied_to, sites)], members, seed, serial), adaptive=adaptive
                )
                question = next(fit)
            while not isinstance(answer := (yield question), Regrouped):
                question = fit.send(answer)
        except StopIteration as end:
            common: Common = end.value
            return common
        members = answer.members


def _fitted(rows: Rows, *, adaptive: bool) -> Program[Common]:
    is_table = not rows.sites[0].pretrained
    linear = yield from linear_model(rows, selects=adaptive and is_table)
    trees = None
    if is_table and rows.classes <= (MOST_CLASSES_ADAPTED if adaptive else MOST_CLASSES):
        trees = yield from boosted_trees(rows, linear, favours=adaptive)
    counts = rows.counts.get(rows.members, 0), max(rows.counts.values(), default=0)
    return Common(rows.serial, rows.members, linear, trees, *counts)
