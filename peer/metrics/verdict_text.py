"""Verdicts in words, the same for terminals, the page and the report. Callers escape markup.

The numbers beside a verdict are those that decide it: the two errors, or the headline metric in a
verdict that has no errors. Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from peer.base.names import printable
from peer.metrics import difference_text
from peer.metrics.difference import LEAST_UNITS, Overall
from peer.metrics.formatting import peer_names, peer_title, site_name
from peer.metrics.headline import MIXED, Headline, headline_named, headline_of
from peer.metrics.measured_verdicts import LEAST_SITES, measured_figures
from peer.metrics.remedy import remedy_lines
from peer.metrics.verdict import (
    AT_CHANCE,
    KEPT_MODEL,
    MOST_NEEDED,
    STEP_FAILS,
    WITHOUT_FEDERATION,
    Outcome,
    Verdict,
)
from peer.metrics.verdict_figures import (
    PeerVerdict,
    count_verdicts,
    error_figures,
    lacks_interval,
    setbacks,
)
from peer.plan import Plan

NAMED = 4
"""Partners that are named; the others are counted."""
OUTCOMES: Mapping[Outcome, str] = {
    "gain": "gain",
    "loss": "loss",
    "unclear": "cannot tell (the interval includes 0)",
    "too few rows": "cannot tell (too few test rows)",
}
OWN_ONLY = "the exported model uses nothing of the federation"
ONE_CLASS_MARK = "all test rows are of one class"
_ISOLATED = "it learned with nobody"
_UNSKILLED = "cannot tell (a constant answer may do as well)"
_MOST_AT_CHANCE = (
    "the models are at chance, so the cause is hardly a single device; check the module, its rate "
    "and the labels, or allow more rounds"
)
_NO_MEASURE = "panmesh is not sure what to measure; give evaluate=, or the option of that name"
_NO_SCORE = "there is no test loader, or evaluate gives no finite score on it"
_NO_INTERVAL = (
    "evaluate gives no values of single samples, and its number shows no spread without parts of "
    "the test loader: there are too few batches, it needs them all, or all score alike"
)
_NOT_FINITE = "the number that evaluate returns on the test loader is not finite"
_NO_JOINT_INTERVAL = (
    f"some sites have no interval, and then it takes {LEAST_SITES} sites with test rows of their "
    "own, which have chosen no model, and unequal differences"
)
_NO_SCORE_OF_APP = "the app's evaluation gives no finite score of the plan's task.metric"
_NO_INTERVAL_OF_APP = (
    f"an app's score has an interval only if it is an accuracy of at least {LEAST_UNITS} examples"
)
_CHOSEN_BY_APP = "the app's evaluation data, so its score and the verdict are optimistic"
_PARTS = {
    "initial": "network before any training here",
    "stopped-early": "federated as it was in an earlier round",
    "softened": "federated with a little local training, less sure",
    "softened-twice": "federated with a little local training, far less sure",
    "second-network": "network of another round",
    "tuned-mean": "mean of the weights before and after local training",
    "tuned-lightly": "federated with a little local training",
    "tuned-heavily": "federated with much local training",
    "common-linear": "linear model of all sites",
    "common-trees": "trees of all sites",
    "personal-linear": "linear model of all sites adapted here",
    "personal-trees": "trees of all sites adapted here",
    "group-linear": "linear model of its group",
    "group-trees": "trees of its group",
    "personal-group-trees": "trees of its group adapted here",
}
"""Words for those models of a blend whose names do not explain themselves."""
_OF_TRAINING = {
    KEPT_MODEL: "an earlier model stays in use, since a renewal was clearly worse",
    STEP_FAILS: "the training step fails, and trains no more",
}
"""Words for the warnings that say nothing against a model's answers."""
HEADINGS = {
    "peer": "peer",
    "outcome": "verdict",
    "federated": "with the federation",
    "alone": "best model alone",
    "difference": "difference",
    "interval": "95 % interval",
    "rows": "test rows",
    "needed": "test rows needed",
    "partners": "learned with",
}
"""The columns of a table of verdicts, by the keys of `cells`."""


def outcome_text(verdict: Verdict) -> str:
    """Return a site's outcome, and in brackets why it is no gain."""
    if verdict.has_no_gain:
        return f"no gain ({OWN_ONLY if verdict.is_own_only else _ISOLATED})"
    if verdict.is_at_chance and verdict.outcome != "loss":
        return "cannot tell (the model is at chance)"
    if reason := why_untold(verdict):
        return f"cannot tell ({reason})"
    return _outcome(verdict.outcome, error_figures(verdict))


def why_untold(verdict: Verdict) -> str:
    """Return why a verdict cannot tell, if that is for lack of a measure or of what it gives."""
    if verdict.measured_by == "nothing":
        return _NO_MEASURE
    if not lacks_interval(verdict):
        return ""
    if verdict.flaw is not None:
        return _NOT_FINITE
    if verdict.by_app:
        return _NO_SCORE_OF_APP if verdict.difference is None else _NO_INTERVAL_OF_APP
    return _NO_SCORE if verdict.difference is None else _NO_INTERVAL


def reason_lines(verdicts: Sequence[PeerVerdict]) -> list[str]:
    """Return each `why_untold` once, for a table that has no room for them."""
    reasons = dict.fromkeys(why_untold(told.verdict) for told in verdicts)
    return [f"cannot tell: {reason}" for reason in reasons if reason]


def cells(plan: Plan, told: PeerVerdict) -> dict[str, str]:
    """Return a peer's line of a table, by the keys of `HEADINGS`; a dash where there is nothing.
    The difference is that by which the outcome goes."""
    headline, verdict = headline_of(plan), told.verdict
    is_single = verdict.alone is not None and verdict.alone_model != "blend"
    kind = f" ({verdict.alone_model})" * is_single
    needed, figures = verdict.rows_needed, error_figures(verdict)
    scores = {} if verdict.measured_by == "nothing" else measured_figures(verdict)
    about = "over" if needed == MOST_NEEDED else "about"
    return {
        "peer": site_name(plan, told.index),
        "outcome": outcome_text(verdict),
        "federated": "not used" if verdict.is_own_only else headline.format(verdict.federated),
        "alone": headline.format(verdict.alone) + kind,
        "difference": difference_text.change(figures)
        if figures
        else score_change(headline, scores),
        "interval": difference_text.interval(figures)
        if figures
        else score_interval(headline, scores),
        "rows": f"{verdict.rows:,}" if verdict.rows or verdict.is_by_task else "-",
        "needed": "-" if needed is None else f"{about} {needed:,}",
        "partners": _partners(plan, told),
    }


def deciding_values(plan: Plan, verdict: Verdict) -> dict[str, str]:
    """Return the two numbers that decide a verdict, under "alone" and "federated"."""
    write = difference_text.error_text if verdict.deciding_error else headline_of(plan).format
    pair = verdict.deciding_error or verdict
    federated = "not used" if verdict.is_own_only else write(pair.federated)
    return {"alone": write(pair.alone), "federated": federated}


def table_headings(plan: Plan, verdicts: Sequence[PeerVerdict]) -> dict[str, str]:
    """Return the columns of a wide table, by the keys of `table_cells`."""
    binary = next((told.verdict for told in verdicts if told.verdict.metrics), None)
    title = headline_of(plan).for_class(binary.positive if binary else None).title
    first = {key: HEADINGS[key] for key in ("peer", "outcome", "difference", "interval")}
    scores = {"federated": f"{title} with the federation", "alone": f"{title} alone"}
    more = {name: name for name in (class_scores(binary) if binary else ()) if name != title}
    if lacks_scores(verdicts):
        scores = {}
    return first | scores | more | {key: HEADINGS[key] for key in ("rows", "needed", "partners")}


def lacks_scores(verdicts: Sequence[PeerVerdict]) -> bool:
    """Tell whether there are verdicts, and nothing has measured any of their models."""
    kinds = {(told.verdict.measured_by, told.verdict.federated) for told in verdicts}
    return kinds == {("nothing", None)}


def table_cells(plan: Plan, told: PeerVerdict) -> dict[str, str]:
    """Return a peer's line of a wide table, where the interval or the `reason_lines` explain an
    unclear outcome."""
    said = class_scores(told.verdict) | cells(plan, told)
    reason = why_untold(told.verdict) or "the interval includes 0"
    return said | {"outcome": said["outcome"].removesuffix(f" ({reason})")}


def class_scores(verdict: Verdict) -> dict[str, str]:
    """Return sensitivity, specificity and AUC by their titles; nothing unless of two classes."""
    metrics = {name: headline_named(name).for_class(verdict.positive) for name in verdict.metrics}
    return {own.title: own.format(verdict.metrics[name]) for name, own in metrics.items()}


def details(plan: Plan, told: PeerVerdict) -> list[tuple[str, str]]:
    """Return all of one peer's verdict as (heading, text), the outcome first."""
    verdict = told.verdict
    said, headline = cells(plan, told), headline_of(plan).for_class(verdict.positive)
    scores = {
        "federated": headline.text(verdict.federated),
        "alone": f"{headline.title} {said['alone']}",
    }
    undeciding = "-"
    if not verdict.is_by_task and verdict.federated is None and verdict.alone is None:
        scores = dict.fromkeys(scores, "-")
    if (error := verdict.deciding_error) is not None:
        undeciding = f"{headline.format(verdict.federated)} against {said['alone']} alone"
        scores["federated"] = f"{error.measure} {difference_text.error_text(error.federated)}"
        scores["alone"] = f"{error.measure} {difference_text.error_text(error.alone)}"
    said |= scores
    names = HEADINGS | ({"federated": "exported model"} if verdict.is_own_only else {})
    found = [(name, said[key]) for key, name in names.items() if key != "peer"]
    found.append(("exported", _blend(verdict)))
    found.append(("single network", _single_network(headline, verdict)))
    found.append(("chosen by", _CHOSEN_BY_APP if verdict.by_app == "optimistic" else ""))
    found.append((headline.title, undeciding))
    found.append(("its other scores", ", ".join(map(" ".join, class_scores(verdict).items()))))
    found.append(("warning", _warning(verdict)))
    return [(name, text) for name, text in found if text not in ("", "-")]


def lines(plan: Plan, verdicts: Sequence[PeerVerdict]) -> list[str]:
    """Return a terminal's lines: all of a single verdict; of several, the federation's, one each,
    and their counts. Any remedy comes last."""
    if len(verdicts) == 1:
        (_, outcome), *rest = details(plan, verdicts[0])
        width = max(len(name) for name, _ in rest)
        first = f"Verdict of {peer_title(plan, verdicts[0].index)}: {outcome}"
        aligned = [f"  {name:<{width}}  {text}" for name, text in rest]
        return [first, *aligned, *remedy_lines(plan, verdicts)]
    if not verdicts:
        return []
    counts = count_verdicts(told.verdict for told in verdicts)["verdicts"]
    headline = headline_of(plan).for_class(verdicts[0].verdict.positive)
    *federation, total = summary_lines(headline, counts)
    each = [line(plan, told) for told in verdicts]
    return [*federation, *each, total, *remedy_lines(plan, verdicts)]


def line(plan: Plan, told: PeerVerdict) -> str:
    """Return a peer's verdict on one line."""
    return f"{gain_line(plan, told)}; learned with {_partners(plan, told)}"


def gain_line(plan: Plan, told: PeerVerdict) -> str:
    """Return a peer's verdict on one line, without its partners."""
    said, verdict = cells(plan, told), told.verdict
    scores = headline_of(plan).for_class(verdict.positive).text(verdict.federated)
    both = f"{scores} with the federation, {said['alone']} alone"
    interval = f" ({said['interval']})" * (said["interval"] != "-")
    parts = [said["outcome"]]
    if verdict.is_own_only:
        parts.append(scores)
    elif figures := error_figures(verdict):
        parts += [difference_text.against(figures["measure"], figures) + interval, both]
    elif verdict.is_by_task or verdict.federated is not None:
        parts.append(both + f": {said['difference']}" * (said["difference"] != "-") + interval)
    if verdict.rows_needed is not None:
        parts.append(f"{said['needed']} test rows would tell")
    if verdict.by_app == "optimistic":
        parts.append(f"the model was chosen by {_CHOSEN_BY_APP}")
    if verdict.warnings:
        parts.append(f"warning: {_warning(verdict)}")
    return f"{peer_title(plan, told.index)}: {'; '.join(parts)}"


def warning_lines(plan: Plan, verdicts: Sequence[PeerVerdict]) -> list[str]:
    """Name the peers at chance. Then return the warnings of the first `NAMED` further peers that
    have some, and name the others, and those whose `evaluate` has chosen the model alone."""
    at_chance = [told for told in verdicts if told.verdict.is_at_chance]
    warned = [told for told in verdicts if told.verdict.warnings and not told.verdict.is_at_chance]
    found = [_chance_line(plan, at_chance, len(verdicts))] if at_chance else []
    found += [f"{peer_title(plan, own.index)}: {_warning(own.verdict)}" for own in warned[:NAMED]]
    others = warned[NAMED:]
    if constant := [told.index for told in others if told.verdict.is_like_a_constant]:
        too = ", too" * any(told.verdict.is_like_a_constant for told in warned[:NAMED])
        found.append(f"{peer_names(plan, constant)}: a constant answer does as well there{too}")
    for kind, text in _OF_TRAINING.items():
        if indices := [
            told.index for told in (*at_chance, *others) if kind in told.verdict.warnings
        ]:
            found.append(f"{peer_names(plan, indices)}: {text}")
    if alone := [told.index for told in verdicts if told.verdict.has_chosen_alone]:
        found.append(f"{peer_names(plan, alone)}: the network is {WITHOUT_FEDERATION['network']}")
    return [f"Warning for {text}" for text in found]


def _chance_line(plan: Plan, at_chance: Sequence[PeerVerdict], total: int) -> str:
    """Return who is at chance among so many peers. If most are, no single device is blamed."""
    first, count = at_chance[0], len(at_chance)
    if count > max(1, total / 2):
        return f"{count} of {total} peers: {_MOST_AT_CHANCE}"
    who = peer_names(plan, [told.index for told in at_chance], count)
    warning = printable(first.verdict.warnings[AT_CHANCE], 200)
    return f"{who if count > 1 else peer_title(plan, first.index)}: the model {warning}"


def overall_lines(
    verdicts: Sequence[PeerVerdict], headline: Headline = MIXED, plan: Plan | None = None
) -> list[str]:
    """Return the lines above a table of at least one verdict: the federation's, if there is one,
    and the counts. The `headline` names the number of a user's `evaluate`, and a `plan` the sites
    whose single network was made without the federation."""
    counts = count_verdicts(told.verdict for told in verdicts)["verdicts"]
    networks = {told.index: told.verdict.network for told in verdicts}
    apart = [index for index, one in networks.items() if one and one.is_without_federation]
    names = peer_names(plan, apart) if plan is not None and apart else ""
    return [*_overall(headline, counts), *_network_lines(headline, counts, names)]


def summary_lines(headline: Headline, counts: Mapping[str, Any]) -> list[str]:
    """Return the `overall_lines` of a summary's `verdicts`, with what a table would add to them."""
    *federation, text = _overall(headline, counts)
    if counts["federated_mean"] is not None:
        text += f". The mean {headline.title} is {headline.format(counts['federated_mean'])}"
        if counts["own_only"] < counts["peers"]:
            text += f" with the federation, and {headline.format(counts['alone_mean'])} alone"
    if counts["own_only"]:
        text += f". At {_peers(counts['own_only'])}, {OWN_ONLY}"
    if counts.get("warned"):
        text += f". At {_peers(counts['warned'])}, one constant answer does as well as the model"
    for kind, warning in _OF_TRAINING.items():
        if count := counts.get(kind.replace("-", "_")):
            text += f". At {_peers(count)}, {warning}"
    return [*federation, *_network_lines(headline, counts), text]


def _network_lines(headline: Headline, counts: Mapping[str, Any], names: str = "") -> list[str]:
    """Return the mean score of the single networks beside that of the ensembles, if it is known."""
    if not (networks := counts.get("networks")) or counts["federated_mean"] is None:
        return []
    text = f"Single networks: mean {headline.text(networks['mean'])}"
    text += f", where the ensembles have {headline.format(counts['federated_mean'])}"
    if count := networks["without_federation"]:
        text += f". At {names or _peers(count)}, the network was made without the federation"
    return [text]


def _overall(headline: Headline, counts: Mapping[str, Any]) -> list[str]:
    if (figures := counts.get("federation")) is None:
        return [f"Verdict: {_counted(counts)}"]
    if figures.get("measured_by") == "nothing":
        return [f"Verdict of the federation: cannot tell ({_NO_MEASURE})"]
    is_measured = figures.get("measured_by") == "evaluate"
    text = _measured_federation(headline, figures) if is_measured else _federation(figures)
    if counts["own_only"] == counts["peers"]:
        text = "no gain (no exported model uses anything of the federation)"
    elif figures["sites"] < counts["peers"]:
        text += f", by the verdicts of {figures['sites']} of {counts['peers']} peers"
    return [f"Verdict of the federation: {text}", f"Site by site: {_counted(counts)}"]


def summed_line(overall: Overall) -> str:
    """Return the federation's verdict where only a masked sum of the sites' verdicts is known."""
    text = _federation(overall.to_json())
    return f"Verdict of the federation: {text}, by a masked sum over {overall.sites} sites"


def _federation(figures: Mapping[str, Any]) -> str:
    measure = difference_text.overall_measure(figures["measure"])
    text = f"{_outcome(figures['outcome'], figures)}; {difference_text.against(measure, figures)}"
    if (interval := difference_text.interval(figures)) != "-":
        text += f" (95 % interval: {interval})"
    return text


def _measured_federation(headline: Headline, figures: Mapping[str, Any]) -> str:
    outcome = OUTCOMES[figures["outcome"]]
    if figures["interval"] is None:
        outcome = f"cannot tell ({_NO_JOINT_INTERVAL})"
    scores = f"{headline.text(figures['federated'])} against {headline.format(figures['alone'])}"
    text = f"{outcome}; mean {scores} alone: {score_change(headline, figures)}"
    if (interval := score_interval(headline, figures)) != "-":
        text += f" (95 % interval: {interval})"
    return text


def _counted(counts: Mapping[str, Any]) -> str:
    """Return the counts in the `verdicts` of a summary on one line."""
    total, apart = counts["peers"], counts.get("no_gain", 0)
    untold = counts["unclear"] + counts["too_few_rows"] - apart
    text = f"gain at {counts['gain']} of {_peers(total)}, loss at {counts['loss']}"
    text += f", no gain at {apart}" * bool(apart) + f", cannot tell at {untold}"
    few = 0 if counts.get("by_evaluate") else min(counts["too_few_rows"], untold)
    causes = {
        "with too few test rows": few,
        "without an interval": counts.get("without_interval", 0),
        "without a measure": counts.get("unmeasured", 0),
    }
    if named := [f"{count} {cause}" for cause, count in causes.items() if count]:
        text += f" ({', '.join(named)})"
    if share := counts.get("from_sums"):
        text += f". The common models have {difference_text.points(share)} % of the weight"
        text += " in the sites' ensembles"
    if count := counts.get("optimistic"):
        text += f". At {_peers(count)}, the model was chosen by {_CHOSEN_BY_APP}"
    return text


def _peers(count: int) -> str:
    return f"{count} peer{'s' * (count != 1)}"


def _outcome(outcome: Outcome, figures: Mapping[str, Any]) -> str:
    is_lower = figures.get("interval") and figures["interval"][1] < 0
    return _UNSKILLED if outcome == "unclear" and is_lower else OUTCOMES[outcome]


def _warning(verdict: Verdict) -> str:
    kinds = sorted(verdict.warnings, key=AT_CHANCE.__eq__)  # its hint ends the sentence
    told = [printable(verdict.warnings[kind], 200) for kind in kinds]
    return f"the model {', and '.join(told)}" if told else ""


def _size(headline: Headline, gain: float, unit: str = "") -> str:
    """Return "4.2 points better", "1,200 worse" or "0"."""
    if gain == 0:
        return "0"
    return f"{headline.number(abs(gain))}{unit} {'better' if gain > 0 else 'worse'}"


def score_change(headline: Headline, figures: Mapping[str, Any]) -> str:
    """Return the difference in `measured_figures` as "4.2 points better"; a dash without one."""
    if not (found := setbacks(figures)):
        return "-"
    return _size(headline, -found[0], " points" * headline.share) if found[0] else "no difference"


def score_interval(headline: Headline, figures: Mapping[str, Any]) -> str:
    """Return its interval as "1.0 to 7.4 better" or "2.0 worse to 4.0 better", or a dash."""
    if not (ends := setbacks(figures)[1:]):
        return "-"
    low, high = sorted(-end for end in ends)
    if low > 0 or high < 0:
        near, far = sorted((low, high), key=abs)
        return f"{headline.number(abs(near))} to {_size(headline, far)}"
    return f"{_size(headline, low)} to {_size(headline, high)}"


def _partners(plan: Plan, told: PeerVerdict) -> str:
    verdict = told.verdict
    own = sum(verdict.parts.get(name, 0) for name in verdict.own_parts)
    if any("group-" in name for name, weight in verdict.parts.items() if weight > 0):
        return "its group and all others, by common models"
    if plan.by_sums and (verdict.has_sums or told.partners):
        return "all, by sums only"
    if verdict.has_sums and (told.partners == () or own + verdict.from_sums > 0.999):
        return "all, by common models"
    if told.partners is None:
        count = told.bag_size or 0
        return (
            f"{count:,} peer{'s' * (count > 1)}" if count > 0 else "peers that are not known here"
        )
    if plan.groups_by_gain and not (told.partners or verdict.isolated):
        return "others, but only the body of the network"
    return peer_names(plan, told.partners, NAMED) or "nobody"


def _single_network(headline: Headline, verdict: Verdict) -> str:
    """Return the figures of the network that stands for the ensemble, and what it is."""
    if (network := verdict.network) is None:
        return ""
    figures = [headline.text(network.score)]
    if (error := verdict.deciding_error) is not None and network.error is not None:
        figures.insert(0, f"{error.measure} {difference_text.error_text(network.error)}")
    return f"{', '.join(figures)}; it is {_origin_of(network.candidate)}"


def _origin_of(candidate: str) -> str:
    """Say what the single network of a candidate's name is."""
    return WITHOUT_FEDERATION.get(candidate) or _PARTS.get(candidate, candidate)


def _blend(verdict: Verdict) -> str:
    parts, own = sorted(verdict.parts.items(), key=lambda part: -part[1]), verdict.own_parts
    named = [
        f"{100 * weight:.0f} % {'own ' * (name in own)}{_PARTS.get(name, name)}"
        for name, weight in parts
        if weight > 0
    ]
    return ", ".join(named) or "-"
