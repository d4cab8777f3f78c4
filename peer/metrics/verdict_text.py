"""Verdicts in words, the same for terminals, the page and the report. Callers escape markup.

Differences have no sign, which would mean a gain of accuracy and a loss of RMSE: they are "better"
or "worse". Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from peer.metrics.formatting import peer_names, peer_title, site_name
from peer.metrics.headline import Headline, headline_of
from peer.metrics.verdict import Outcome, Verdict
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts, is_own_only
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
HEADINGS = {
    "peer": "peer",
    "outcome": "verdict",
    "federated": "with the federation",
    "alone": "best model alone",
    "difference": "difference",
    "interval": "95 % interval",
    "rows": "test rows",
    "partners": "learned with",
}
"""The columns of a table of verdicts, by the keys of `cells`."""


def short_outcome(outcome: Outcome) -> str:
    """Return an outcome without its reason, for a narrow table."""
    return OUTCOMES[outcome].partition(" (")[0]


def cells(plan: Plan, told: PeerVerdict) -> dict[str, str]:
    """Return a peer's line of a table, by the keys of `HEADINGS`; a dash where there is nothing."""
    headline, verdict = headline_of(plan), told.verdict
    kind = "" if verdict.alone is None else f" ({verdict.alone_model})"
    return {
        "peer": site_name(plan, told.index),
        "outcome": OUTCOMES[verdict.outcome] + (f"; {OWN_ONLY}" if is_own_only(verdict) else ""),
        "federated": headline.format(verdict.federated),
        "alone": headline.format(verdict.alone) + kind,
        "difference": _difference(headline, verdict),
        "interval": _interval(headline, verdict),
        "rows": f"{verdict.rows:,}",
        "partners": _partners(plan, told),
    }


def details(plan: Plan, told: PeerVerdict) -> list[tuple[str, str]]:
    """Return all of one peer's verdict as (heading, text), the outcome first."""
    said, title = cells(plan, told), headline_of(plan).title
    said["federated"] = f"{title} {said['federated']}"
    said["alone"] = f"{title} {said['alone']}"
    found = [(name, said[key]) for key, name in HEADINGS.items() if key != "peer"]
    found.append(("exported blend", _blend(told.verdict)))
    return [(name, text) for name, text in found if text != "-"]


def lines(plan: Plan, verdicts: Sequence[PeerVerdict]) -> list[str]:
    """Return a terminal's lines: all of a single verdict; of several, one each and their counts."""
    if len(verdicts) == 1:
        (_, outcome), *rest = details(plan, verdicts[0])
        width = max(len(name) for name, _ in rest)
        first = f"Verdict of {peer_title(plan, verdicts[0].index)}: {outcome}"
        return [first, *(f"  {name:<{width}}  {text}" for name, text in rest)]
    if not verdicts:
        return []
    counts = count_verdicts(told.verdict for told in verdicts)["verdicts"]
    total = f"Verdict: {counts_line(headline_of(plan), counts)}"
    return [*(line(plan, told) for told in verdicts), total]


def line(plan: Plan, told: PeerVerdict) -> str:
    """Return a peer's verdict on one line."""
    return f"{gain_line(plan, told)}; learned with {_partners(plan, told)}"


def gain_line(plan: Plan, told: PeerVerdict) -> str:
    """Return a peer's verdict on one line, without its partners."""
    said = cells(plan, told)
    figures = (
        f"{headline_of(plan).title} {said['federated']} with the federation, {said['alone']} alone"
    )
    if said["difference"] != "-":
        figures += f": {said['difference']}"
    if said["interval"] != "-":
        figures += f" ({said['interval']})"
    return f"{peer_title(plan, told.index)}: {said['outcome']}; {figures}"


def counts_line(headline: Headline, counts: Mapping[str, Any]) -> str:
    """Return the `verdicts` of a summary on one line."""
    few, total = counts["too_few_rows"], counts["peers"]
    text = (
        f"gain at {counts['gain']} of {total} peer{'s' * (total != 1)}, loss at {counts['loss']}, "
        f"cannot tell at {counts['unclear'] + few}"
    )
    if few:
        text += f" ({few} with too few test rows)"
    if counts["federated_mean"] is not None:
        text += (
            f"; mean {headline.text(counts['federated_mean'])} with the federation, "
            f"{headline.format(counts['alone_mean'])} alone"
        )
    if counts["own_only"]:
        text += f"; at {counts['own_only']} {OWN_ONLY}"
    return text


def _gain(verdict: Verdict, difference: float) -> float:
    return difference if verdict.maximise else -difference


def _size(headline: Headline, gain: float, unit: str = "") -> str:
    """Return "4.2 points better", "1,200 worse" or "0"."""
    if gain == 0:
        return "0"
    return f"{headline.number(abs(gain))}{unit} {'better' if gain > 0 else 'worse'}"


def _difference(headline: Headline, verdict: Verdict) -> str:
    if verdict.difference is None:
        return "-"
    gain = _gain(verdict, verdict.difference)
    return _size(headline, gain, " points" * headline.share) if gain else "no difference"


def _interval(headline: Headline, verdict: Verdict) -> str:
    if verdict.interval is None or verdict.difference is None:
        return "-"
    low, high = sorted(_gain(verdict, end) for end in verdict.interval)
    if low > 0 or high < 0:
        near, far = sorted((low, high), key=abs)
        return f"{headline.number(abs(near))} to {_size(headline, far)}"
    return f"{_size(headline, low)} to {_size(headline, high)}"


def _partners(plan: Plan, told: PeerVerdict) -> str:
    if told.partners is None:
        count = told.bag_size or 0
        return (
            f"{count:,} peer{'s' * (count > 1)}" if count > 0 else "peers that are not known here"
        )
    return peer_names(plan, told.partners, NAMED) or "nobody"


def _blend(verdict: Verdict) -> str:
    parts, own = sorted(verdict.parts.items(), key=lambda part: -part[1]), verdict.own_parts
    named = [f"{100 * w:.0f} % {'own ' * (name in own)}{name}" for name, w in parts if w > 0]
    return ", ".join(named) or "-"
