"""Verdicts as programs get them: of one peer with its partners, and of the whole federation.

`peer.metrics.verdict_text` puts them into words. Imports neither torch nor numpy.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from statistics import fmean
from typing import Any, get_args

from peer.metrics.difference import Errors, of_federation, of_site
from peer.metrics.measured_verdicts import measured_federation, measured_figures
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import KEPT_MODEL, STEP_FAILS, Outcome, Verdict
from peer.plan import Plan


@dataclass(frozen=True)
class PeerVerdict:
    """A peer's verdict, and whom it learned with.

    `partners` is None where the rows name none although there may be some: at a broker, and in
    large central runs. `bag_size` then tells how many they are.
    """

    index: int
    verdict: Verdict
    partners: tuple[int, ...] | None
    bag_size: int | None = None

    def gain(self, sign: int) -> float:
        """Return a figure to sort by, from loss to gain. `sign` is the headline metric's."""
        if self.verdict.error is None:
            return sign * (self.verdict.difference or 0.0)
        return -(of_site(self.verdict.error).to_json()["change"] or 0.0)

    def to_json(self) -> dict[str, Any]:
        """Return the `verdict` of a JSON log line and of `peer status --json`."""
        verdict = self.verdict
        return {
            "outcome": verdict.outcome,
            "difference": verdict.difference,
            **verdict.model_dump(mode="json"),
            "error": verdict.error
            and verdict.error.model_dump() | of_site(verdict.error).to_json(),
            "rows_needed": verdict.rows_needed,
            "own_only": verdict.is_own_only,
            "learned_with": None if self.partners is None else list(self.partners),
        }


def error_figures(verdict: Verdict) -> dict[str, Any]:
    """Return `Difference.to_json`; nothing for a verdict that no errors decide."""
    return {} if verdict.deciding_error is None else of_site(verdict.deciding_error).to_json()


def deciding_figures(verdict: Verdict) -> dict[str, Any]:
    """Return the figures of the errors or of the `evaluate` that decide a verdict, if any do."""
    is_measured = verdict.measured_by == "evaluate"
    return measured_figures(verdict) if is_measured else error_figures(verdict)


def setbacks(figures: Mapping[str, Any]) -> list[float]:
    """Return how much worse than alone the federation is, and then the ends of that interval, as
    far as these exist. They are shares of an error, or in the unit of a user's `evaluate`."""
    if figures.get("measured_by") != "evaluate":
        change = figures.get("change")
        return [] if change is None else [change, *(figures["change_interval"] or ())]
    if figures["difference"] is None:
        return []
    sign = -1 if figures["maximise"] else 1
    return [sign * figures["difference"], *sorted(sign * end for end in figures["interval"] or ())]


def with_partners(verdict: Verdict, partners: tuple[int, ...] | None) -> Verdict:
    """Return the verdict, marked if its peer is known to have learned with nobody."""
    is_isolated = partners == () and not verdict.has_sums
    return verdict.model_copy(update={"isolated": True}) if is_isolated else verdict


def partners_in(plan: Plan, choice: TopologyRow) -> tuple[int, ...]:
    """Return whom a peer learned with, by its last row of topology."""
    # With a coordinator an empty bag says that nobody shares the peer's model.
    # Where bags go by gain, it says that the peer is in no group.
    is_bag_all = plan.traits.is_central or plan.groups_by_gain
    named = choice.bag if is_bag_all else choice.bag or choice.neighbours
    return tuple(sorted({j for j in named if 0 <= j < plan.places and j != choice.index}))


def verdict_in(plan: Plan, row: MetricRow, choice: TopologyRow | None) -> PeerVerdict | None:
    """Return the verdict of a round's rows; None if they have none, or are an attacker's."""
    if row.verdict is None or row.attacker:
        return None
    unnamed = choice is None or (row.bag_size and not choice.bag)
    partners = None if choice is None or unnamed else partners_in(plan, choice)
    shares_body = plan.groups_by_gain and choice is not None and choice.neighbours
    verdict = row.verdict if shares_body else with_partners(row.verdict, partners)
    return PeerVerdict(row.index, verdict, partners, row.bag_size)


def counted_errors(verdict: Verdict) -> Errors | None:
    """Return a site's errors as they enter the verdict over all sites. A site that the federation
    had no part in can count against it, but not for it."""
    if (error := verdict.deciding_error) is None or not verdict.is_apart:
        return error
    return error.model_copy(update={"federated": max(error.federated, error.alone)})


def federation_verdict(verdicts: Sequence[Verdict]) -> dict[str, Any] | None:
    """Return the verdict over all sites, of those whose verdicts have errors, or else by
    `measured_federation`; None of fewer than two."""
    if _have_same_tests(verdicts):
        verdicts = [*map(_as_shared, verdicts)]
    sites = [errors for errors in map(counted_errors, verdicts) if errors is not None]
    if len(sites) < 2:
        return measured_federation(verdicts)
    found = of_federation(sites)
    return {"outcome": found.outcome, "sites": len(sites), **found.to_json()}


def _have_same_tests(verdicts: Sequence[Verdict]) -> bool:
    """Tell whether the `probes` show that most sites have the same test samples. Among many sites,
    a few have equal ones by chance."""
    probed = sorted((verdict.rows, *verdict.probes) for verdict in verdicts if verdict.probes)
    if len(probed) < 2:
        return False
    usual = probed[len(probed) // 2]
    is_equal = partial(math.isclose, rel_tol=1e-6)  # the samples may be summed in another order
    same = sum(len(site) == len(usual) and all(map(is_equal, site, usual)) for site in probed)
    return 2 * same > len(verdicts)


def _as_shared(verdict: Verdict) -> Verdict:
    error = verdict.error and verdict.error.model_copy(update={"shared": True})
    return verdict.model_copy(update={"shared": True, "error": error})


def lacks_interval(verdict: Verdict) -> bool:
    """Tell whether `evaluate` decides a verdict, and cannot tell for lack of an interval."""
    is_open = verdict.outcome == "too few rows" and not verdict.has_no_gain
    return verdict.measured_by == "evaluate" and is_open


def count_verdicts(verdicts: Iterable[Verdict | None]) -> dict[str, Any]:
    """Return the key `verdicts` of a summary; no entry where there are none.

    Both means are over the same peers, those with both scores.
    """
    found = [verdict for verdict in verdicts if verdict is not None]
    if not found:
        return {}
    outcomes = Counter(verdict.outcome for verdict in found)
    pairs = [
        (v.federated, v.alone) for v in found if v.federated is not None and v.alone is not None
    ]
    counts = {
        "federation": federation_verdict(found),
        "peers": len(found),
        **{name.replace(" ", "_"): outcomes[name] for name in get_args(Outcome)},
        "no_gain": sum(own.has_no_gain for own in found),
        "own_only": sum(verdict.is_own_only for verdict in found),
        "warned": sum(verdict.is_like_a_constant for verdict in found),
        "federated_mean": fmean(pair[0] for pair in pairs) if pairs else None,
        "alone_mean": fmean(pair[1] for pair in pairs) if pairs else None,
    }
    rare = {
        "unmeasured": sum(own.measured_by == "nothing" for own in found),
        "by_evaluate": sum(own.measured_by == "evaluate" for own in found),
        "without_interval": sum(map(lacks_interval, found)),
        "optimistic": sum(own.by_app == "optimistic" for own in found),
        "kept_model": sum(KEPT_MODEL in own.warnings for own in found),
        "step_fails": sum(STEP_FAILS in own.warnings for own in found),
    }
    counts |= {name: count for name, count in rare.items() if count}
    if networks := _single_networks(found):
        counts["networks"] = networks
    if from_sums := fmean(verdict.from_sums for verdict in found):
        counts["from_sums"] = from_sums
    return {"verdicts": counts}


def _single_networks(verdicts: Sequence[Verdict]) -> dict[str, Any]:
    """Return the mean score of the sites' single networks, and how many are made without the
    federation; nothing unless each verdict with a score has one."""
    networks = [own.network for own in verdicts if own.federated is not None]
    scores = [one.score for one in networks if one is not None and one.score is not None]
    if not scores or len(scores) < len(networks):
        return {}
    apart = sum(one is not None and one.is_without_federation for one in networks)
    return {"mean": fmean(scores), "without_federation": apart}
