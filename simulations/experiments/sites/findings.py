"""What an experiment on sites has found: verdicts, groups and a recommendation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import cached_property
from typing import Any

from peer.metrics import difference_text, verdict_text
from peer.metrics.bag_groups import shows_bag_groups
from peer.metrics.remedy import remedy_lines
from peer.metrics.verdict_figures import count_verdicts, setbacks
from peer.plan.methods import ALONE, AUTO
from peer.plan.module_settings import BASELINE
from peer.wording import either, flag
from simulations.experiments.sites.alike import groups_sentence
from simulations.experiments.sites.baselines import BEST
from simulations.experiments.sites.lines import BLENDED_BASELINE
from simulations.experiments.sites.results import Results
from simulations.reports.groups import bag_groups_of, groups_among, named_groups
from simulations.reports.outcome import result_in


class Findings:
    """The conclusions from the first seed of some `results`.

    Attributes:
        tables: the verdicts of each method.
        figures: the same for programs, as verdicts.json has them.
        best: the recommended method, if any has won.
        groups: the answer of the test for groups, which all methods with sums share.
        bag_groups: without that test, the groups of `auto`, or of the first method that forms any.
    """

    def __init__(self, results: Results) -> None:
        self.results = results
        self.plan = results.first.plan
        # The last method is `local`, which gets a verdict only if it is the only one.
        judged = results.methods[:-1] or results.methods
        found = {method: results.verdicts(method) for method in judged}
        self.tables = {method: table for method, table in found.items() if table is not None}
        self.figures = {method: self._figures_of(method) for method in self.tables}
        self.best = recommended({method: own["verdicts"] for method, own in self.figures.items()})
        self.groups = groups_among(map(results.first.folder, results.methods))
        trial = results.first
        goes_by_bags = self.groups is None and (shows_bag_groups(self.plan) or not trial.pooled)
        forming = [*filter(results.looks_for_groups, results.methods)]
        self.bag_groups = None
        if goes_by_bags and forming:
            method = AUTO if AUTO in forming else forming[0]
            verdicts = self.tables[method].verdicts if method in self.tables else ()
            self.bag_groups = bag_groups_of(trial.folder(method), verdicts)
        self._is_open = self.groups is None and self.bag_groups is None
        self._by_networks = results.groups_by_networks() if self._is_open else None

    @property
    def lacks_measure(self) -> bool:
        """Whether there are verdicts, and none has a measure to go by."""
        counts = [own["verdicts"] for own in self.figures.values()]
        return bool(counts) and all(own.get("unmeasured") == own["peers"] for own in counts)

    @cached_property
    def opening(self) -> str:
        """The sentence about the first method and seed."""
        results, method = self.results, self.plan.method
        rival = BEST if BEST in results.metrics else ALONE
        seed = f" and seed {self.plan.seed}" if len(results.chosen) > 1 else ""
        of_run = result_in(results.first.folder(method))
        return replace(
            of_run,
            training=results.first.training or of_run.training,
            headline=results.headline,
            score=results.first_mean(method),
            alone=None if method == ALONE else results.first_mean(rival),
            who="the sites",
            setting=f"with {method}{seed}",
            lacks_measure=not results.has_scores or self.lacks_measure,
        ).sentence

    @property
    def networks_answer(self) -> str:
        """What the sites' networks tell of groups, or that nobody has looked; "" if `groups` or
        `bag_groups` have the answer."""
        if not self._is_open:
            return ""
        if self._by_networks is None:
            return self.results.why_no_groups
        return groups_sentence(self._by_networks)

    @property
    def named_groups(self) -> dict[str, Any]:
        """The groups by their sites' names, as groups.json has them; none if nobody looked."""
        found = named_groups(self.plan, self.groups)
        if self._is_open:
            return found | {"groups": self._by_networks or []}
        if self.bag_groups is None:
            return found
        names = [[*map(self.plan.name_of, group)] for group in self.bag_groups.groups]
        return found | self.bag_groups.to_json() | {"groups": names}

    def _figures_of(self, method: str) -> dict[str, Any]:
        verdicts = self.tables[method].verdicts
        sites = [{"site": self.plan.name_of(told.index), **told.to_json()} for told in verdicts]
        if (pooled := self.tables[method].pooled) is not None:
            for site, told in zip(sites, verdicts, strict=True):
                site["pooled_error"] = pooled.errors.get(told.index)
        return count_verdicts(told.verdict for told in verdicts) | {"sites": sites}

    @property
    def advice(self) -> list[str]:
        """Sentences that say which method to take to devices, and what else to try."""
        advice = self._recommendation()
        # The remedy for another method's loss is a blend, which auto has.
        for method, table in () if self.best == AUTO else self.tables.items():
            if method == BASELINE != self.plan.method and BLENDED_BASELINE in self.tables:
                continue  # the table has that remedy
            plan = self.results.first.plan_of(method)
            advice += remedy_lines(plan, table.verdicts, is_trial=True)
        return advice

    def _recommendation(self) -> list[str]:
        if not self.tables or self.lacks_measure:
            return []
        best = self.best
        if best is None:
            untried = " Try " + flag("methods", AUTO) + ", which also uses their models."
            plans = map(self.results.first.plan_of, self.tables)
            if AUTO in self.tables or any(plan.blends for plan in plans):
                untried = ""
            return ["No method has shown a gain over the sites alone." + untried]
        figures = self.figures[best]["verdicts"]["federation"]
        if figures.get("measured_by") == "evaluate":
            measure = f"mean {self.results.headline.title}"
            change = verdict_text.score_change(self.results.headline, figures)
        else:
            measure = difference_text.overall_measure(figures["measure"])
            change = difference_text.change(figures)
        why = f"its {measure} is {change} than alone"
        if len(self.tables) > 1:
            why += ", and no other method " + (
                "is clearly better" if best == AUTO else "that suits most sites gains more"
            )
        advice = [f"For devices, {best} is recommended: {why}."]
        if best == BLENDED_BASELINE:
            blend = either("--set final.blend=true", python="plan={'final.blend': True}")
            advice[0] += (
                f" For its verdicts and its plan, name {BASELINE} first, with " + blend + "."
            )
        elif best != self.plan.method:
            advice[0] += " Name it first in " + flag("methods") + " for its verdicts and its plan."
        means = {name: self.results.first_mean(name) for name in (ALONE, best)}
        if best != ALONE and self.results.headline.worst(means.values()) == means[best]:
            advice.append(f"But {best} does not beat local, so its gain may be overrated.")
        if "from_sums" in self.figures[best]["verdicts"] and not self.plan.by_sums:
            advice.append(
                "Its plan has models from sums. "
                + either("--set final.sums=false", python="plan={'final.sums': False}")
                + " shows what they add."
            )
        return advice


def recommended(counts: Mapping[str, Mapping[str, Any]]) -> str | None:
    """Return the method with the largest gain of the federation, by the `verdicts` of each. One
    that loses at half of the sites has not won.

    [choice] `auto` needs no k below the size of a group, and leaves peers that do harm. So if it
    has won, another method must gain more than the best end of its interval.
    """
    won = {
        method: setbacks(own["federation"])
        for method, own in counts.items()
        if own["federation"]
        and own["federation"]["outcome"] == "gain"
        and 2 * own["loss"] < own["peers"]
    }
    ranks = {name: min(found) if name == AUTO else found[0] for name, found in won.items()}
    return min(ranks, key=ranks.__getitem__, default=None)
