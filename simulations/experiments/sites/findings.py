"""What an experiment on sites has found: verdicts, groups and a recommendation."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property
from typing import Any

from peer.metrics import difference_text, verdict_text
from peer.metrics.bag_groups import shows_bag_groups
from peer.metrics.curves import Line, holding_out, rounds_sentence
from peer.metrics.remedy import remedy_lines
from peer.metrics.verdict_figures import count_verdicts
from peer.plan.methods import ALONE, AUTO
from peer.plan.module_settings import BASELINE
from peer.wording import either, flag
from simulations.experiments.sites.alike import groups_sentence
from simulations.experiments.sites.baselines import BEST
from simulations.experiments.sites.choice import Choice, chosen_line, has_won
from simulations.experiments.sites.lines import BLENDED_BASELINE
from simulations.experiments.sites.results import Results
from simulations.reports.groups import bag_groups_of, groups_among, named_groups
from simulations.reports.outcome import result_in


class Findings:
    """The conclusions from the first seed of some `results`.

    Attributes:
        first: the name of the first line, whose `plan` the experiment writes.
        tables: the verdicts of each method.
        figures: the same for programs, as verdicts.json has them.
        choice: the line that the validation samples prefer, or else the usual one.
        best: the recommended method, if any.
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
        self.first = results.methods[0]
        self.choice = chosen_line(results, [*self.tables] or judged)
        self.best = self.choice.line if self._is_recommended(self.choice) else None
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

    def _is_recommended(self, choice: Choice) -> bool:
        """Who compares settings asks which is the best. Any other user asks whether to federate."""
        if choice.scores and self.results.first.lines.named:
            return True
        return choice.line in self.figures and has_won(self.figures[choice.line]["verdicts"])

    @cached_property
    def curves(self) -> list[Line]:
        """The curves of the first seed, of each line that exchanges anything."""
        results, trial = self.results, self.results.first
        names = results.methods[:-1] or results.methods
        return [
            Line(name, results.curves[name][self.plan.seed], trial.plan_of(name)) for name in names
        ]

    @cached_property
    def on_rounds(self) -> list[str]:
        """Sentences on whether the rounds were too few or too many: of each line of a dict, and
        otherwise of the first one."""
        lines = self.curves if self.results.first.lines.named else self.curves[:1]
        sentences = (rounds_sentence(line, self.results.headline) for line in lines)
        return [*filter(None, sentences)] if self.results.has_scores else []

    @property
    def lacks_measure(self) -> bool:
        """Whether there are verdicts, and none has a measure to go by."""
        counts = [own["verdicts"] for own in self.figures.values()]
        return bool(counts) and all(own.get("unmeasured") == own["peers"] for own in counts)

    @cached_property
    def opening(self) -> str:
        """The sentence about the first method and seed."""
        results, method = self.results, self.first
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
            has_remedy = method == BASELINE != self.first and BLENDED_BASELINE in self.tables
            is_passed_over = method in self.results.first.lines.named and method != self.best
            if has_remedy or is_passed_over:
                continue
            plan = self.results.first.plan_of(method)
            advice += remedy_lines(plan, table.verdicts, is_trial=True)
        return advice

    def _recommendation(self) -> list[str]:
        if not self.tables or self.lacks_measure:
            return []
        best = self.best
        if best is None:
            return [self._without_gain(), *self._without_choice()]
        advice = [f"For devices, {best} is recommended: {self._why(best)}."]
        if best == BLENDED_BASELINE:
            blend = either("--set final.blend=true", python="plan={'final.blend': True}")
            advice[0] += (
                f" For its verdicts and its plan, name {BASELINE} first, with " + blend + "."
            )
        elif best != self.first:
            advice[0] += " Name it first in " + flag("methods") + " for its verdicts and its plan."
        means = {name: self.results.first_mean(name) for name in (ALONE, best)}
        if not self._has_fair_baseline(best):
            advice.append(f"Here, the sites alone have trained with the settings of {self.first}.")
        elif not has_won(self.figures[best]["verdicts"]):
            advice.append("But on the test samples, it has shown no gain over the sites alone.")
        elif best != ALONE and self.results.headline.worst(means.values()) == means[best]:
            advice.append(f"But {best} does not beat local, so its gain may be overrated.")
        if "from_sums" in self.figures[best]["verdicts"] and not self.plan.by_sums:
            advice.append(
                "Its plan has models from sums. "
                + either("--set final.sums=false", python="plan={'final.sums': False}")
                + " shows what they add."
            )
        return advice + self._without_choice()

    def _has_fair_baseline(self, line: str) -> bool:
        lines = self.results.first.lines
        return lines.setting_of(line).setting == lines.setting

    def _why(self, best: str) -> str:
        reasons = []
        if scores := self.choice.scores:
            headline = self.results.headline
            others = (
                f"{headline.format(own)} with {name}"
                for name, own in scores.items()
                if name != best
            )
            reasons.append(
                f"its mean {headline.title} on validation samples is "
                f"{headline.format(scores[best])}, against {', '.join(others)}"
            )
        if self._has_fair_baseline(best) and has_won(self.figures[best]["verdicts"]):
            figures = self.figures[best]["verdicts"]["federation"]
            if figures.get("measured_by") == "evaluate":
                measure = f"mean {self.results.headline.title}"
                change = verdict_text.score_change(self.results.headline, figures)
            else:
                measure = difference_text.overall_measure(figures["measure"])
                change = difference_text.change(figures)
            where = "on the test samples, " if reasons else ""
            reasons.append(f"{where}its {measure} is {change} than alone")
        return "; ".join(reasons)

    def _without_gain(self) -> str:
        if any(has_won(figures["verdicts"]) for figures in self.figures.values()):
            return f"No method is recommended, since {self.choice.line} has shown no gain."
        untried = " Try " + flag("methods", AUTO) + ", which also uses their models."
        plans = [*map(self.results.first.plan_of, self.tables)]
        if any(plan.blends or plan.method == AUTO for plan in plans):
            untried = ""
        return "No method has shown a gain over the sites alone." + untried

    def _without_choice(self) -> list[str]:
        """Say how to choose among the methods, where the table tempts to choose another one."""
        scores = {line: self.results.first_mean(line) for line in self.tables}
        worst_of = self.results.headline.worst
        chosen = scores.pop(self.choice.line)
        is_behind = any(worst_of([chosen, score]) != score for score in scores.values() if score)
        if self.choice.scores or self.plan.has_noise or not is_behind:
            return []
        return [
            "Test samples must not choose among the methods. To let validation samples do that, "
            "give " + holding_out() + "."
        ]
