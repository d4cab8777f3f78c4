"""The common models of a federation: the program that fits them, and how they are stored."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from typing import Self

import numpy as np

from peer.masking.requests import MOST_MEMBERS, Meeting, Numbers, Program, Regrouped
from peer.metrics.groups import Grouping
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS
from peer.tables.common.groups.fit import Start, found_groups
from peer.tables.common.groups.models import GroupModels
from peer.tables.common.groups.search import Division
from peer.tables.common.levels import FEWEST_SITE_ROWS, site_rows_of
from peer.tables.common.linear import linear_model
from peer.tables.common.rare import Hidden, rare_inputs
from peer.tables.common.rows import FOLDS, SITE_ROWS, Rows, Site, outputs_of
from peer.tables.common.stored import check_tensors, rounds_in
from peer.tables.common.trees import LEAVES, TREES, Trees, boosted_trees, census_of

MOST_WEIGHTS = 100_000
"""Inputs times outputs of the largest linear model."""
MOST_CLASSES = 20
"""[choice] With more classes there are no trees, whose sums grow with the classes."""
MOST_CLASSES_ADAPTED = 50
"""The same under an adaptive plan without noise. The trees of more would exceed `LARGEST`."""
LARGEST = 16 * 2**20
"""Bytes of the largest common models. Those of their groups can be as large again."""
_GROUPING = "grouping"
_GROUPS = "groups/"


@dataclass(frozen=True, eq=False)
class Common:
    """What the `members` have made in the federation's fit number `serial`: the weights
    [FOLDS, q, inputs + 1] of the `linear` model, and the `trees` if there are any. `rows` is how
    many rows the trees drew, or 0 if that is not known, and `first_rows` is the same before any
    dropout. These two are not among the `tensors`. A fit that has looked for groups has their
    `grouping`, and the models `of_groups` if it has found any. A site's intercept is shrunk as if
    by `site_rows` rows."""

    serial: int
    members: tuple[int, ...]
    linear: Numbers
    trees: Trees | None
    rows: int = 0
    first_rows: int = 0
    grouping: Grouping | None = None
    of_groups: GroupModels | None = None
    site_rows: float = SITE_ROWS

    @cached_property
    def digest(self) -> str:
        """What members compare. If their processors round differently, one member's bits win."""
        return digest_of(self.tensors())

    def models_of(self, group: int | None) -> tuple[Numbers, Trees | None]:
        """Return the linear model and the trees of a group; for None, the common ones."""
        if group is None or self.of_groups is None:
            return self.linear, self.trees
        linear = self.linear + self.of_groups.deviation[group]
        if self.trees is None or self.of_groups.trees is None:
            return linear, None
        return linear, self.of_groups.trees_of(group, self.trees)

    def tensors(self) -> dict[str, Numbers]:
        """Return all of it as arrays by name."""
        fit = np.array([self.serial, *self.members], np.int32)
        trees = {} if self.trees is None else self.trees._asdict()
        tensors = {"fit": fit, "linear": self.linear, **trees}
        if self.site_rows != SITE_ROWS:
            tensors["site_rows"] = np.array([self.site_rows])
        if self.grouping is not None:
            tensors[_GROUPING] = np.frombuffer(self.grouping.model_dump_json().encode(), np.uint8)
        if self.of_groups is not None:
            tensors |= {_GROUPS + name: array for name, array in self.of_groups.tensors().items()}
        return tensors

    @classmethod
    def of(cls, tensors: Mapping[str, Numbers], inputs: int, classes: int) -> Self:
        """Return the models among `tensors`, which may come from another member. Raises ValueError
        unless they are models of so many inputs and classes (1 for numbers)."""
        tensors = dict(tensors)
        grouping = None
        of_groups = {}
        if _GROUPING in tensors:
            grouping = Grouping.model_validate_json(tensors.pop(_GROUPING).tobytes())
            names = [name for name in tensors if grouping.groups and name.startswith(_GROUPS)]
            of_groups = {name.removeprefix(_GROUPS): tensors.pop(name) for name in names}

        site_rows = float(tensors.pop("site_rows", np.array(SITE_ROWS)).item())
        if not FEWEST_SITE_ROWS <= site_rows <= SITE_ROWS:
            raise ValueError("common models with impossible values")
        q = outputs_of(classes)
        fit = tensors.get("fit", np.zeros(0, np.int32))
        expected = {"fit": ("int32", (fit.size,)), "linear": ("float32", (FOLDS, q, inputs + 1))}
        has_trees = "feature" in tensors
        if has_trees:
            nodes = (rounds_in(tensors), FOLDS, TREES, LEAVES)
            expected["start"] = expected["linear"]
            expected["feature"] = ("int16", nodes)
            expected["threshold"] = ("float32", nodes)
            expected["values"] = ("float32", (*nodes, q))
        check_tensors(tensors, expected, inputs)
        is_list = LEAST_MEMBERS < fit.size <= 1 + MOST_MEMBERS
        if not is_list or fit.min() < 0 or fit[1:].max() >= MAX_PEERS:
            raise ValueError("common models of an impossible fit")

        serial, *members = fit.tolist()
        linear = tensors["linear"]
        trees = Trees(*(tensors[name] for name in Trees._fields)) if has_trees else None
        models = None
        if grouping is not None and grouping.groups:
            if not all({*group.members} <= {*members} for group in grouping.groups):
                raise ValueError("groups of others than the members")
            models = GroupModels.of(of_groups, len(grouping.groups), linear, trees)
        return cls(
            serial,
            tuple(members),
            linear,
            trees,
            grouping=grouping,
            of_groups=models,
            site_rows=site_rows,
        )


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
    adaptive: bool = False,
    grouped: Meeting | None = None,
) -> Program[Common]:
    """Fit the common models of the `members`, of whose `sites` this program has the rows.

    Rare inputs stay out: see `peer.tables.common.rare`. After a dropout they are counted again,
    and if more have become rare, the fit begins anew.
    `adaptive` is the plan's key. Groups are looked for if the members' meeting is given as
    `grouped`, and then the program may raise ForgedChoiceError.
    """
    division = None if grouped is None else Division(members, grouped)

    def fitted(given: list[Site]) -> Program[Common]:
        return _fitted(Rows(given, members, seed, serial), adaptive=adaptive, division=division)

    if sites[0].pretrained:  # every row has all features
        return (yield from fitted(sites))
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
                fit = fitted([*map(hidden.applied_to, sites)])
                question = next(fit)
            while not isinstance(answer := (yield question), Regrouped):
                question = fit.send(answer)
        except StopIteration as end:
            common: Common = end.value
            return common
        members = answer.members


def _fitted(rows: Rows, *, adaptive: bool, division: Division | None) -> Program[Common]:
    is_table = not rows.sites[0].pretrained
    if adaptive and is_table and rows.classes == 1:
        rows.site_rows = yield from site_rows_of(rows)
    linear = yield from linear_model(rows, selects=adaptive and is_table)
    census = trees = grouping = of_groups = None
    if is_table and rows.classes <= (MOST_CLASSES_ADAPTED if adaptive else MOST_CLASSES):
        census = yield from census_of(rows, linear)
    if census is not None:
        trees = yield from boosted_trees(rows, linear, census, favours=adaptive)
    if division is not None:
        grouping, of_groups = yield from found_groups(rows, Start(linear, trees, census), division)
    return Common(
        rows.serial,
        rows.members,
        linear,
        trees,
        rows=rows.counts.get(rows.members, 0),
        first_rows=max(rows.counts.values(), default=0),
        grouping=grouping,
        of_groups=of_groups,
        site_rows=rows.site_rows,
    )
