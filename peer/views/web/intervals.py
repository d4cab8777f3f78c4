"""Alone against federated as HTML: the mean scores, and a line a site with its interval drawn.

The live page and the reports share it, so it needs neither NiceGUI nor a script. All text is
escaped here. It takes the colour of the page's text, and so suits a light page and a dark one.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from typing import Any

from peer.metrics import verdict_text
from peer.metrics.difference import Overall, of_site
from peer.metrics.headline import Headline, headline_of
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts
from peer.plan import Plan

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
.paid a { color: inherit; text-decoration: underline; }
.paid .all { font-weight: 700; background: #8881; }
.paid svg { display: block; width: 100%; height: 1.5rem; overflow: visible; fill: currentColor; }
.paid .axis { display: flex; justify-content: space-between; }
.paid .gain svg, .paid .gain b { color: color-mix(in srgb, #009E73 70%, currentColor); }
.paid .loss svg, .paid .loss b { color: color-mix(in srgb, #E04A00 75%, currentColor); }
@container (max-width: 44rem) {
  .paid .tiles { flex-direction: column; gap: .4rem; }
  .paid .tiles b { float: right; font-size: 1.4rem; margin-left: .6rem; }
  .paid tr { grid-template-columns: 1.4fr repeat(var(--scores), 1fr); column-gap: .4rem; }
  .paid thead th:not(.wide) { font-size: .85em; white-space: nowrap; }
  .paid .wide { grid-column: 1 / -1; padding-inline: .4rem; }
  .paid svg { overflow-y: clip; }
  .paid thead .wide { margin-top: .4rem; text-align: center; }
  .paid thead .wide:last-child { display: none; }
}
</style>"""


def comparison(
    plan: Plan,
    verdicts: Sequence[PeerVerdict],
    *,
    overall: Overall | None = None,
    pooled: Mapping[int, float | None] | None = None,
    link: str = "",
) -> str:
    """Return the tiles and the drawing; nothing without a verdict. The page must have `STYLE`.

    `overall` is the federation's verdict from a masked sum, `pooled` the pooled model's score by
    site. With a `link`, a site's name leads to that address followed by its index.
    """
    if not verdicts and overall is None:
        return ""
    counts = count_verdicts(told.verdict for told in verdicts).get("verdicts", {})
    whole = overall.to_json() if overall else counts["federation"]
    if verdicts:
        headline = headline_of(plan).for_class(verdicts[0].verdict.positive)
        means = {name: counts[f"{name}_mean"] for name in ("alone", "federated")}
        if pooled:
            means["pooled"] = headline.mean(pooled.get(told.index) for told in verdicts)
    else:
        headline, means = (
            summed_error(whole["measure"]),
            {n: whole[n] for n in COLOURS if n in whole},
        )
    shown = listed(plan, verdicts)
    figures = [_figures(told.verdict) for told in shown]
    ends = [abs(x) for own in (*figures, whole or {}) for x in _shares(own)]
    reach = next((own for own in (0.05, 0.1, 0.25, 0.5) if max(ends, default=0) <= own), 1.0)
    lines = []
    if whole:
        is_unused = bool(verdicts) and counts["own_only"] == counts["peers"]
        word = (
            "no gain" if is_unused else verdict_text.OUTCOMES[whole["outcome"]].partition(" (")[0]
        )
        cells = ["all sites", *map(headline.format, means.values())]
        lines.append(_line(f"all {whole['outcome']}", cells, _bar(whole, reach), f"<b>{word}</b>"))
    for told, own in zip(shown, figures, strict=True):
        said = {key: escape(text) for key, text in verdict_text.table_cells(plan, told).items()}
        name = f'<a href="{escape(link)}{told.index}">{said["peer"]}</a>' if link else said["peer"]
        cells = [f"{name}<small>{said['rows']} test rows</small>"]
        cells += [headline.format(told.verdict.alone), said["federated"]]
        cells += [headline.format(pooled.get(told.index))] if pooled else []
        told_by = said["difference"] + f" ({said['interval']})" * (said["interval"] != "-")
        words = f"<b>{said['outcome']}</b>"
        words += f"; {said['needed']} test rows would tell" * (said["needed"] != "-")
        words += f"<small>{told_by}</small>" * (told_by != "-")
        lines.append(_line(told.verdict.outcome, cells, _bar(own, reach), words))
    measure = next((own["measure"] for own in (whole, *figures) if own), headline.title)
    ticks = (f"← {100 * reach:.0f} % better", "same", f"{100 * reach:.0f} % worse →")
    axis = "".join(f"<small>{tick}</small>" for tick in ticks)
    head = "".join(f'<th scope="col">{name}</th>' for name in ("site", *means))
    return (
        f'<div class="paid">{_tiles(headline, means, len(verdicts))}'
        f'<table style="--scores: {len(means)}"><thead><tr>{head}<th scope="col" class="wide">'
        f'{escape(measure)}, federated against alone<div class="axis">{axis}</div></th>'
        f'<th scope="col" class="wide">verdict</th></tr></thead><tbody>{"".join(lines)}</tbody>'
        f"</table><small>{escape(_caption(measure, len(verdicts)))}</small></div>"
    )


def summed_error(measure: str) -> Headline:
    """Return the metric of a verdict from a masked sum, in which each site has its own scale."""
    title = "squared error over the label's variance" if measure == "squared error" else measure
    return Headline(measure, title, maximise=False, decimals=3)


def listed(plan: Plan, verdicts: Sequence[PeerVerdict]) -> Sequence[PeerVerdict]:
    """Return a few sites as they come, and many from the best difference to the worst."""
    if len(verdicts) <= _UNSORTED:
        return verdicts
    sign, most = headline_of(plan).sign, min(len(verdicts), LISTED)
    ranked = sorted(verdicts, key=lambda told: -told.gain(sign))
    return [ranked[k * (len(ranked) - 1) // (most - 1)] for k in range(most)]


def _figures(verdict: Verdict) -> dict[str, Any]:
    """Return `Difference.to_json`; nothing for the verdict of an early release, which has none."""
    return {} if verdict.error is None else of_site(verdict.error).to_json()


def _shares(figures: Mapping[str, Any]) -> list[float]:
    """Return the change of the error, and then the ends of its interval, as far as they exist."""
    change = figures.get("change")
    return [] if change is None else [change, *(figures["change_interval"] or ())]


def _bar(figures: Mapping[str, Any], reach: float) -> str:
    """Return a dot and its interval, on an axis of shares from -`reach` to `reach`."""
    shares = _shares(figures)
    x = [f"{50 + 50 * max(-1, min(share / reach, 1)):.1f}%" for share in shares]
    marks = '<line x1="50%" x2="50%" y1="-25%" y2="125%" stroke="#888"/>'
    if len(x) == 3:
        marks += f'<line x1="{x[1]}" x2="{x[2]}" y1="50%" y2="50%" stroke="currentColor" '
        marks += 'stroke-width="2.5"/>'
    if x:
        marks += f'<circle cx="{x[0]}" cy="50%" r="5"/>'
    if max(shares, default=0) > reach:
        marks += '<text x="100%" y="50%" dx="-2" font-size="22" dominant-baseline="middle">›</text>'
    return f'<svg aria-hidden="true">{marks}</svg>'


def _line(kind: str, cells: Sequence[str], bar: str, words: str) -> str:
    scores = "".join(f"<td>{cell}</td>" for cell in cells[1:])
    return (
        f'<tr class="{kind}"><th scope="row">{cells[0]}</th>{scores}'
        f'<td class="wide">{bar}</td><td class="wide">{words}</td></tr>'
    )


def _tiles(headline: Headline, means: Mapping[str, float | None], sites: int) -> str:
    tiles = "".join(
        f'<div style="border-color: {COLOURS[name]}"><b>{headline.format(mean)}</b>'
        f"<strong>{name}</strong><small>{MEANINGS[name]}</small></div>"
        for name, mean in means.items()
    )
    where = (
        "the site's test rows" if sites == 1 else "each site's test rows, as a mean over the sites"
    )
    better = "Higher" if headline.maximise else "Lower"
    title = escape(headline.capitalised)
    return f'{title} on {where}. {better} is better.<div class="tiles">{tiles}</div>'


def _caption(measure: str, sites: int) -> str:
    text = (
        f"A dot shows how the federation changes the {measure}, and its line is the 95 % interval. "
        "Where a line crosses the middle, the test rows cannot tell which model is better."
    )
    if measure == "Brier score":
        text += " The Brier score is the squared error of the predicted probabilities, summed over "
        text += "the classes. Of two classes, it is twice that of scikit-learn."
    if sites > LISTED:
        text += f" These are {LISTED} of {sites:,} sites, evenly spaced from best to worst."
    return text
