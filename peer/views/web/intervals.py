"""Alone against federated as HTML: the deciding errors, and a line a site with its interval.

The live page and the reports share it, so it needs neither NiceGUI nor a script. All text is
escaped here. It takes the colour of the page's text, and so suits a light page and a dark one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from peer.metrics import difference_text, verdict_text
from peer.metrics.difference import Overall, mean_like
from peer.metrics.difference_text import error_text, overall_measure
from peer.metrics.formatting import site_name
from peer.metrics.headline import Headline, headline_of
from peer.metrics.verdict import ONE_CLASS, Verdict
from peer.metrics.verdict_figures import (
    PeerVerdict,
    count_verdicts,
    counted_errors,
    deciding_figures,
    setbacks,
)
from peer.plan import Plan
from peer.text.markup import escape

COLOURS = {"alone": "#8a8a8a", "federated": "#1976d2", "pooled": "#E69F00"}
"""Of the three models, in tiles and curves."""
LISTED = 200
"""Sites that get a line at most."""
_UNSORTED = 12
MEANINGS = {
    "alone": "the best model that a site trains by itself, chosen on training rows",
    "federated": "the model that a site exports, made with the federation",
    "pooled": "one model of all rows in one place, which only a simulation has",
}
STYLE = """<style>
.paid { container-type: inline-size; font-variant-numeric: tabular-nums; overflow-wrap: anywhere; }
.paid small { display: block; font-size: .82rem; line-height: 1.3; font-weight: 400; opacity: .8; }
.paid .tiles { display: flex; gap: .75rem; margin: .8rem 0; }
.paid .tiles div { flex: 1; padding: .5rem .9rem; border-left: 5px solid; background: #8881; }
.paid .tiles b { display: block; font-size: 1.7rem; line-height: 1.25; }
.paid table, .paid thead, .paid tbody { display: block; font-size: .92rem; margin-bottom: .4rem; }
.paid tr { display: grid; grid-template-columns: 1.6fr
  repeat(var(--scores), minmax(5.6em, 1fr)) 4fr 3.6fr;
  column-gap: .9rem; align-items: center; border-bottom: 1px solid #8884; padding: .25rem 0; }
.paid th, .paid td { min-width: 0; padding: 0; border: 0; text-align: left; white-space: normal; }
.paid .scores tr { grid-template-columns: 1.6fr 1fr 1fr; max-width: 36rem; }
.paid summary { display: list-item; cursor: pointer; margin-top: .6rem; }
.paid p { margin: .6rem 0; }
.paid mark { color: inherit; background: #E69F0044; }
.paid a { color: inherit; text-decoration: underline; }
.paid .all { font-weight: 700; background: #8881; }
.paid svg { display: block; width: 100%; height: 1.5rem; overflow: visible; fill: currentColor; }
.paid .axis { display: flex; justify-content: space-between; }
.paid .gain svg, .paid .gain b { color: color-mix(in srgb, #009E73 70%, currentColor); }
.paid .loss svg, .paid .loss b { color: color-mix(in srgb, #E04A00 75%, currentColor); }
@container (max-width: 44rem) {
  .paid .tiles { flex-direction: column; gap: .4rem; }
  .paid .tiles b { float: right; font-size: 1.4rem; margin-left: .6rem; }
  .paid tr { grid-template-columns: 1.7fr repeat(var(--scores), 1fr); column-gap: .4rem; }
  .paid thead th:not(.wide) { font-size: .85em; white-space: nowrap; }
  .paid .wide { grid-column: 1 / -1; padding-inline: .7rem; }
  .paid td:not(.wide) small { display: none; }
  .paid svg { overflow-y: clip; }
  .paid thead .wide { margin-top: .4rem; text-align: center; }
  .paid thead .wide:last-child { display: none; }
}
</style>"""


class PooledModel(NamedTuple):
    """What the pooled model is, and by site its headline `scores` and its deciding `errors`."""

    meaning: str
    scores: Mapping[int, float | None]
    errors: Mapping[int, float]


def comparison(
    plan: Plan,
    verdicts: Sequence[PeerVerdict],
    *,
    overall: Overall | None = None,
    pooled: PooledModel | None = None,
    link: str = "",
) -> str:
    """Return the tiles and the drawing; nothing without a verdict. The page must have `STYLE`.

    `overall` is the federation's verdict from a masked sum. With a `link`, a site's name leads to
    that address followed by its index.
    """
    if not verdicts and overall is None:
        return ""
    counts = count_verdicts(told.verdict for told in verdicts).get("verdicts", {})
    whole = overall.to_json() if overall else counts["federation"]
    headline = headline_of(plan).for_class(verdicts[0].verdict.positive if verdicts else None)
    shown = listed(plan, verdicts)
    if whole and whole.get("measured_by") == "nothing":
        whole = None
    figures = [
        found for found in (whole, *(deciding_figures(told.verdict) for told in shown)) if found
    ]
    is_measured = bool(figures) and figures[0].get("measured_by") == "evaluate"
    reach, reach_text = _reach(figures, headline if is_measured else None)
    scores = {name: headline.format(counts.get(f"{name}_mean")) for name in ("alone", "federated")}
    if pooled:
        scores["pooled"] = headline.format(headline.mean(pooled.scores.values()))
    meanings = meanings_of(verdicts) | ({"pooled": pooled.meaning} if pooled else {})
    if figures and not is_measured:
        measure = figures[0]["measure"]
        deciding = {name: error_text(figures[0][name]) for name in ("alone", "federated")}
        if pooled:
            deciding["pooled"] = error_text(_pooled_error(verdicts, pooled))
        title = f"{overall_measure(measure)} over all sites" if whole else measure
        top = f"The verdict goes by the {title}, on test rows. Lower is better."
        top += _tiles(deciding, meanings) + _other_scores(headline, scores, len(verdicts))
    else:
        measure = headline.title
        deciding = scores
        top = f"Mean {escape(measure)} on the test rows. "
        top += f"{'Higher' if headline.maximise else 'Lower'} is better.{_tiles(scores, meanings)}"
    reasons = "".join(
        f"<p>A site's verdict {escape(line)}.</p>" for line in verdict_text.reason_lines(shown)
    )
    if counts.get("unmeasured", 0) == len(verdicts) > 0:
        return f'<div class="paid">{reasons}</div>' if len(verdicts) == 1 else ""
    lines = [_site_line(plan, told, reach, pooled, link) for told in shown]
    if whole:
        is_unused = bool(verdicts) and counts["own_only"] == counts["peers"]
        lines.insert(0, _whole_line(whole, headline, deciding, reach, is_unused=is_unused))
    ticks = (f"← {reach_text} better", "same", f"{reach_text} worse →")
    axis = "".join(f"<small>{tick}</small>" for tick in ticks)
    head = "".join(f'<th scope="col">{name}</th>' for name in ("site", *deciding))
    return (
        f'<div class="paid">{top}'
        f'<table style="--scores: {len(deciding)}"><thead><tr>{head}<th scope="col" class="wide">'
        f'{escape(measure)}, federated against alone<div class="axis">{axis}</div></th>'
        f'<th scope="col" class="wide">verdict</th></tr></thead><tbody>{"".join(lines)}</tbody>'
        f"</table><small>{escape(_caption(figures, len(verdicts)))}</small>{reasons}</div>"
    )


def meanings_of(verdicts: Sequence[PeerVerdict]) -> dict[str, str]:
    """Return the `MEANINGS` that hold for some verdicts."""
    if any(told.verdict.measured_by == "evaluate" for told in verdicts):
        return MEANINGS | {"alone": "the same network, which a site trains by itself"}
    return MEANINGS


def headline_scores(plan: Plan, verdicts: Sequence[PeerVerdict]) -> str:
    """Return a folded table of the headline metric by site; nothing if the drawing has that."""
    if not any(told.verdict.deciding_error for told in verdicts):
        return ""
    headline = headline_of(plan).for_class(verdicts[0].verdict.positive)
    head = "".join(f'<th scope="col">{name}</th>' for name in ("site", "alone", "federated"))
    lines = "".join(
        f'<tr><th scope="row">{escape(site_name(plan, told.index))}{_mark(told.verdict)}</th>'
        f"<td>{headline.format(told.verdict.alone)}</td>"
        f"<td>{headline.format(told.verdict.federated)}</td></tr>"
        for told in listed(plan, verdicts)
    )
    return (
        f'<details class="paid"><summary>{escape(headline.capitalised)} at each site</summary>'
        f'<table class="scores"><thead><tr>{head}</tr></thead><tbody>{lines}</tbody></table>'
        "</details>"
    )


def summed_error(measure: str) -> Headline:
    """Return the metric of a verdict from a masked sum, in which each site has its own scale."""
    return Headline(measure, overall_measure(measure), maximise=False, decimals=3)


def listed(plan: Plan, verdicts: Sequence[PeerVerdict]) -> Sequence[PeerVerdict]:
    """Return a few sites as they come, and many from the best difference to the worst."""
    if len(verdicts) <= _UNSORTED:
        return verdicts
    sign, most = headline_of(plan).sign, min(len(verdicts), LISTED)
    ranked = sorted(verdicts, key=lambda told: -told.gain(sign))
    return [ranked[k * (len(ranked) - 1) // (most - 1)] for k in range(most)]


def _reach(figures: Sequence[Mapping[str, Any]], headline: Headline | None) -> tuple[float, str]:
    """Return the end of the axis, and its label. That is a share of the error, unless the figures
    are those of a user's `evaluate` and its `headline`."""
    most = max((abs(end) for found in figures for end in setbacks(found)), default=0)
    if headline is not None:
        return most or 1.0, headline.number(most or 1.0) + " points" * headline.share
    reach = next((end for end in (0.05, 0.1, 0.25, 0.5) if most <= end), 1.0)
    return reach, f"{100 * reach:.0f} %"


def _bar(figures: Mapping[str, Any], reach: float) -> str:
    """Return a dot and its interval, on an axis of `setbacks` from -`reach` to `reach`."""
    shares = setbacks(figures)
    x = [f"{50 + 50 * max(-1, min(share / reach, 1)):.1f}%" for share in shares]
    marks = '<line x1="50%" x2="50%" y1="-25%" y2="125%" stroke="#888"/>'
    if len(x) == 3:
        marks += f'<line x1="{x[1]}" x2="{x[2]}" y1="50%" y2="50%" stroke="currentColor" '
        marks += 'stroke-width="2.5"/>'
    if x:
        marks += f'<circle cx="{x[0]}" cy="50%" r="5"/>'
    if max(shares, default=0) > reach:
        marks += '<text x="100%" y="50%" dx="3" font-size="22" dominant-baseline="middle">›</text>'
    return f'<svg aria-hidden="true">{marks}</svg>'


def _pooled_error(verdicts: Sequence[PeerVerdict], pooled: PooledModel) -> float | None:
    """Return the pooled model's error as the tiles have the other two: of all sites, or of one."""
    sites = {told.index: found for told in verdicts if (found := counted_errors(told.verdict))}
    if not sites.keys() <= pooled.errors.keys():
        return None
    errors = [pooled.errors[index] for index in sites]
    return errors[0] if len(errors) == 1 else mean_like([*sites.values()], errors)


def _whole_line(
    whole: Mapping[str, Any],
    headline: Headline,
    errors: Mapping[str, str],
    reach: float,
    *,
    is_unused: bool,
) -> str:
    word = "no gain" if is_unused else verdict_text.OUTCOMES[whole["outcome"]].partition(" (")[0]
    name = "all sites" + "<small>relative</small>" * (whole["measure"] == "squared error")
    if whole.get("measured_by") == "evaluate":
        difference = verdict_text.score_change(headline, whole)
        change = _change(difference, verdict_text.score_interval(headline, whole))
    else:
        change = _change(difference_text.change(whole), difference_text.interval(whole))
    cells = [name, *errors.values()]
    return _line(f"all {whole['outcome']}", cells, _bar(whole, reach), f"<b>{word}</b>{change}")


def _site_line(
    plan: Plan, told: PeerVerdict, reach: float, pooled: PooledModel | None, link: str
) -> str:
    verdict = told.verdict
    headline = headline_of(plan)
    said = {key: escape(text) for key, text in verdict_text.table_cells(plan, told).items()}
    name = f'<a href="{escape(link)}{told.index}">{said["peer"]}</a>' if link else said["peer"]
    if said["rows"] != "-":
        name += f"<small>{said['rows']} test row{'s' * (verdict.rows != 1)}</small>"
    values = verdict_text.deciding_values(plan, verdict)
    scores = {
        "alone": verdict.alone,
        "federated": None if verdict.is_own_only else verdict.federated,
    }
    if pooled:
        values["pooled"] = error_text(pooled.errors.get(told.index))
        scores["pooled"] = pooled.scores.get(told.index)
    # The root of the deciding error cannot contradict it, and has the label's unit.
    if verdict.deciding_error and headline.name == "rmse":
        for model, score in scores.items():
            values[model] += f"<small>{headline.text(score)}</small>" * (score is not None)
    words = f"<b>{said['outcome']}</b>"
    words += f"; {said['needed']} test rows would tell" * (said["needed"] != "-")
    words += _change(said["difference"], said["interval"]) + _mark(verdict)
    return _line(
        verdict.outcome, [name, *values.values()], _bar(deciding_figures(verdict), reach), words
    )


def _change(difference: str, interval: str) -> str:
    text = difference if interval == "-" else f"{difference} ({interval})"
    return "" if text == "-" else f"<small>{text}</small>"


def _mark(verdict: Verdict) -> str:
    mark = f"<small><mark>{verdict_text.ONE_CLASS_MARK}</mark></small>"
    return mark if ONE_CLASS in verdict.warnings else ""


def _line(kind: str, cells: Sequence[str], bar: str, words: str) -> str:
    scores = "".join(f"<td>{cell}</td>" for cell in cells[1:])
    return (
        f'<tr class="{kind}"><th scope="row">{cells[0]}</th>{scores}'
        f'<td class="wide">{bar}</td><td class="wide">{words}</td></tr>'
    )


def _tiles(values: Mapping[str, str], meanings: Mapping[str, str]) -> str:
    tiles = "".join(
        f'<div style="border-color: {COLOURS[name]}"><b>{value}</b>'
        f"<strong>{name}</strong><small>{escape(meanings[name])}</small></div>"
        for name, value in values.items()
    )
    return f'<div class="tiles">{tiles}</div>'


def _other_scores(headline: Headline, scores: Mapping[str, str], sites: int) -> str:
    """Return a sentence with the headline metric of each model, if that is known."""
    if scores["alone"] == "-":
        return ""
    *first, last = (f"{score} {name}" for name, score in scores.items())
    text = f"The {'mean ' * (sites > 1)}{headline.title} is {', '.join(first)} and {last}."
    if sites > 1 or headline.name != "rmse":
        text += " It does not decide the verdict."
    return f"<p>{escape(text)}</p>".replace(" %", "&nbsp;%")


def _caption(figures: Sequence[Mapping[str, Any]], sites: int) -> str:
    """Explain what is drawn of these `figures`, and nothing else."""
    measure = figures[0].get("measure") if figures else None
    if figures and figures[0].get("measured_by") == "evaluate":
        measure = "scores of evaluate"
    bars = [ends for found in figures if (ends := setbacks(found)[1:])]
    text = ""
    if measure:
        text += f"The numbers are the {measure}, and a dot shows how the federation changes "
        text += "them." if measure == "scores of evaluate" else "it."
    if bars:
        text += " A line is the 95 % interval."
    if any(low <= 0 <= high for low, high in bars):
        text += " Where it crosses the middle, the test rows cannot tell which model is better."
    if measure == "squared error" and "sites" in figures[0]:
        text += " For the relative error, each site's is divided by the variance of its labels."
    if measure == "Brier score":
        text += " The Brier score is the squared error of the predicted probabilities, summed over "
        text += "the classes. Of two classes, it is twice that of scikit-learn."
    if sites > LISTED:
        text += f" These are {LISTED} of {sites:,} sites, evenly spaced from best to worst."
    return text
