"""The last part of a fit: find the groups, give them models, and keep these if they gain."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program, Regrouped, Sum
from peer.metrics.groups import Group, Grouping
from peer.tables.common.groups.boosting import GroupGrower
from peer.tables.common.groups.choices import Circle, after_moves, wished_group
from peer.tables.common.groups.circle import DRAWN, Draws, product, total_of, until_dropout
from peer.tables.common.groups.effects import differing_columns
from peer.tables.common.groups.models import GroupModels
from peer.tables.common.groups.rare_classes import weighted_rows, without_rare_classes
from peer.tables.common.groups.search import LEAST_Z, Division
from peer.tables.common.linear import linear_deviation
from peer.tables.common.rare import Hidden, rare_inputs
from peer.tables.common.rows import Rows
from peer.tables.common.trees import START, Census, Trees, outputs_by, unseen_outputs

MOST_LEAF_VALUES = 50
"""Groups times outputs. With more, the groups get no trees, which would be too large to fetch."""
_OPPOSED = -0.4
"""[choice] Below this correlation of two groups' linear models, the common trees have learned more
of single sites than of the label, and the groups' trees begin without them."""
_TREES_SHARE = 0.9
"""[choice] The groups' trees may sum this share of the bytes that the common models have taken."""
_LEAST_GAIN = 0.005
"""[choice] The share of the held-out squared error that groups must save to count."""


class Start(NamedTuple):
    """The common `linear` model, and the common `trees` with their `census` if there are any."""

    linear: Numbers
    trees: Trees | None
    census: Census | None


class Found(NamedTuple):
    """What members know of their groups, and the `models` of these if there are any."""

    grouping: Grouping
    models: GroupModels | None = None


def found_groups(rows: Rows, start: Start, division: Division) -> Program[Found]:
    """Test whether the members differ, and fit the models of their groups.

    After a dropout the groups stay as they were stated, and their fit begins anew with other draws.
    If a group is left with one or two members, there are no groups. Raises ForgedChoiceError.
    """
    while True:
        division.keep_only(rows.members)
        result = yield from until_dropout(_attempt(division, rows, start))
        if not isinstance(result, Regrouped):
            return result
        known = rows.counts.get(rows.members, 0) * len(result.members) // len(rows.members)
        rows.members = result.members
        # No later sum counts all rows, so the sites that are gone are taken to be of usual size.
        rows.counts.setdefault(rows.members, known)


def _attempt(division: Division, rows: Rows, start: Start) -> Program[Found]:
    yield from division.search(rows, start.linear)
    z = round(float(np.clip(division.z, -1e6, 1e6)), 2)
    if len(division.groups) < 2:
        return Found(Grouping(answer=division.answer, z=z))

    fit = _GroupFit(rows, start, division.groups)
    sizes = yield from fit.sizes()
    shares = sizes / sizes.sum()
    models = yield from fit.models(shares)
    at_sites = fit.site_errors(models)
    errors = yield from fit.summed_errors(at_sites)
    if errors.of_group.sum() > (1 - _LEAST_GAIN) * errors.common.sum():
        return Found(Grouping(answer="no-split" if z >= LEAST_Z else "alike", z=z))

    ratios = np.sqrt(errors.of_group / errors.common).clip(max=1e6).round(4).tolist()
    circles = yield from after_moves(division.groups, fit.wishes(at_sites, division.unsure))
    groups = tuple(
        Group(members=members, error=ratio) for members, ratio in zip(circles, ratios, strict=True)
    )
    grouping = Grouping(answer="groups", z=z, groups=groups)
    if not rows.sites[0].pretrained:
        variance = float(errors.of_group.sum() / sizes.sum())
        noise = variance if rows.classes == 1 else 1 / rows.curvature
        weights = start.linear + models.deviation
        columns = differing_columns(weights, fit.gram, shares, noise, rows.sites[0])
        grouping = grouping.model_copy(update={"columns": columns})
    return Found(grouping, models)


class _Errors(NamedTuple):
    """Each group's summed held-out squared error [groups]: of the better `common` model, and of the
    better one of its own."""

    common: Numbers
    of_group: Numbers


class _SiteErrors(NamedTuple):
    """The `Rows.site_errors` of the `common` models [kinds, sites], and of those `of_groups`
    [groups, kinds, sites]. The kinds are the linear model, and the trees if there are any."""

    common: Numbers
    of_groups: Numbers


class _GroupFit:
    """The sums for the models of some `groups`, which follow the common ones of a `start`."""

    def __init__(self, rows: Rows, start: Start, groups: Sequence[Circle]) -> None:
        assert rows.gram is not None
        self.gram = rows.gram + np.tril(rows.gram, -1).T
        self._start = start
        self._most_words = int(_TREES_SHARE * rows.words)
        self._groups = groups
        self._group_of = {member: at for at, group in enumerate(groups) for member in group}
        self._rows = rows.among(sorted(self._group_of), rows.sites)
        self._linear_outputs = rows.outputs(start.linear)
        self._group = np.repeat([self._group_of.get(s.member, 0) for s in rows.sites], rows.sizes)

    def sizes(self) -> Program[Numbers]:
        """Return about how many rows [groups] each group has."""
        draws = Draws(self._rows)
        slots = np.eye(len(self._groups))
        parts = (
            slots[self._group_of[site.member]] * draws.rows_of(site.member, len(site.y)).sum()
            for site in self._rows.sites
            if site.member in self._group_of
        )
        drawn = yield from total_of(parts, len(slots))
        return np.asarray(drawn.clip(1) / DRAWN)

    def models(self, shares: Numbers) -> Program[GroupModels]:
        """Fit the models of groups that have these `shares` [groups] of the rows."""
        rows = self._rows
        sites = [*rows.sites]
        is_hidden = np.zeros((len(self._groups), rows.x.shape[1]), bool)
        deviation = np.zeros((len(self._groups), *self._start.linear.shape), np.float32)
        for at, group in enumerate(self._groups):
            # What is usual in the federation can mark a single row or site of a group.
            sites = yield from without_rare_classes(sites, group)
            counted = [*map(weighted_rows, sites)]
            hidden = Hidden() if sites[0].pretrained else (yield from rare_inputs(counted, group))
            assert isinstance(hidden, Hidden)
            sites = [hidden.applied_to(site) if site.member in group else site for site in sites]
            is_hidden[at, hidden.inputs] = True
            is_used = np.append(~is_hidden[at], True)
            gram = shares[at] * self.gram * np.outer(is_used, is_used)
            found = yield from linear_deviation(
                rows.among(group, sites), self._linear_outputs, gram
            )
            deviation[at] = found * is_used
        models = GroupModels(deviation, is_hidden.astype(np.uint8))
        return (yield from self._with_trees(models, rows.among(sorted(self._group_of), sites)))

    def _with_trees(self, models: GroupModels, rows: Rows) -> Program[GroupModels]:
        linear, common, census = self._start
        deviation = models.deviation
        if common is None or census is None or len(deviation) * rows.q > MOST_LEAF_VALUES:
            return models
        correlations = self._correlations(linear + deviation)
        follow = bool(correlations.min() > _OPPOSED)
        if follow:
            start = common.start + START * deviation
            outputs = outputs_by(self._rows, common) + self._by_own_group(START * deviation)
            correlations = self._correlations(deviation)
        else:
            start = census.start_of(linear + deviation)
            outputs = self._by_own_group(start)
        grower = GroupGrower(
            rows,
            outputs,
            census,
            self._group,
            correlations,
            follow=follow,
            most_words=self._most_words,
        )
        trees = yield from grower.grow(start)
        return models._replace(trees=trees, follow=follow)

    def _correlations(self, weights: Numbers) -> Numbers:
        """Return how the outputs of the groups' linear `weights` go together, [groups, groups]."""
        slopes = weights.mean(axis=1)[:, :, :-1].astype(np.float64)
        outputs = product(slopes, self.gram[:-1, :-1])
        covariances = np.einsum("aqi,bqi->ab", outputs, slopes)
        spreads = np.sqrt(covariances.diagonal().clip(1e-12))
        correlations = (covariances / np.outer(spreads, spreads)).clip(-1, 1).round(2)
        np.fill_diagonal(correlations, 1)
        # A liar's Gram matrix can give what no correlations are.
        is_possible = np.linalg.eigvalsh(correlations)[0] > -0.1
        return np.asarray(correlations if is_possible else np.eye(len(weights)))

    def _by_own_group(self, weights: Numbers) -> Numbers:
        """Return the outputs [FOLDS, q, m] of the rows, each by the linear weights of its group."""
        return np.asarray(np.choose(self._group, [*map(self._rows.outputs, weights)]))

    def site_errors(self, models: GroupModels) -> _SiteErrors:
        """Try the common models and all groups' `models` at this program's sites."""
        linear, trees, _ = self._start

        def errors_of(*kinds: Numbers | Trees | None) -> Numbers:
            outputs = (unseen_outputs(self._rows, model) for model in kinds if model is not None)
            return np.stack([*map(self._rows.site_errors, outputs)])

        of_groups = []
        for at, deviation in enumerate(models.deviation):
            own_trees = None
            if trees is not None and models.trees is not None:
                own_trees = models.trees_of(at, trees)
            of_groups.append(errors_of(linear + deviation, own_trees))
        return _SiteErrors(errors_of(linear, trees), np.stack(of_groups))

    def summed_errors(self, at_sites: _SiteErrors) -> Program[_Errors]:
        """Compare each group's models with the common ones, on the rows of its members."""
        parts = []
        for group, of_group in zip(self._groups, at_sites.of_groups, strict=True):
            is_member = [site.member in group for site in self._rows.sites]
            parts.append(np.vstack([at_sites.common, of_group])[:, is_member].sum(axis=1))
        totals = yield from self._rows.summed(lambda: Sum(large=np.concatenate(parts)))
        errors = totals.large.reshape(len(self._groups), -1).T.clip(1) / 1e6
        common, own = np.split(errors, [len(at_sites.common)])
        return _Errors(common.min(axis=0), own.min(axis=0))

    def wishes(self, at_sites: _SiteErrors, unsure: set[int]) -> dict[int, int]:
        """Return the group in which each of this program's members belongs, by its errors."""
        least = at_sites.of_groups.min(axis=1)
        return {
            site.member: wished_group(
                errors, self._group_of[site.member], len(site.y), is_unsure=site.member in unsure
            )
            for site, errors in zip(self._rows.sites, least.T, strict=True)
            if site.member in self._group_of
        }
