"""What to do when a method without a blend ends worse than training alone."""

from __future__ import annotations

from collections.abc import Sequence

from peer.metrics.verdict_figures import PeerVerdict, federation_verdict, setbacks
from peer.plan import Plan
from peer.plan.methods import AUTO
from peer.wording import either, flag

_FINE_TUNE = 3
"""[choice] The further rounds of training alone that are suggested as a first try."""


def remedy_lines(
    plan: Plan, verdicts: Sequence[PeerVerdict], *, is_trial: bool = False
) -> list[str]:
    """Return the remedy, if a site has a loss or the error over all sites is higher than alone.

    Devices follow a plan. If it `is_trial` on sites, the sentence names that call's options.
    """
    is_app = any(told.verdict.by_app for told in verdicts)
    if plan.blends or plan.traits.is_alone or (is_app and plan.keeps_better):
        return []
    losses = sum(told.verdict.outcome == "loss" for told in verdicts)
    overall = federation_verdict([told.verdict for told in verdicts])
    if overall and next(iter(setbacks(overall)), 0) > 0:
        where = " on average" + ", though that may be chance" * (overall["outcome"] != "loss")
    elif losses:
        where = f" at {losses} of {len(verdicts)} sites" * (len(verdicts) > 1)
    else:
        return []
    is_measured = any(told.verdict.measured_by == "evaluate" for told in verdicts)
    who = "each site with a validation loader" if is_measured and not is_app else "each site"
    return [f"{plan.method} did worse than training alone{where}. " + _remedy(plan, is_trial, who)]


def _remedy(plan: Plan, is_trial: bool, who: str) -> str:
    if plan.task.kind == "custom" or plan.adapter:
        setting = _setting("training.fine_tune", plan.training.fine_tune + _FINE_TUNE, is_trial)
        return "With " + setting + ", each site ends with more training on its own samples."
    setting = _setting("final.blend", True, is_trial)
    if plan.model_copy(update={"method": AUTO}).blends:
        setting += ", or " + (flag("methods", AUTO) if is_trial else f"the method {AUTO}")
    return "With " + setting + f", {who} can fall back on its own model."


def _setting(key: str, value: int, is_trial: bool) -> str:
    written = str(value).lower()
    if is_trial:
        return either(f"--set {key}={written}", python=f"plan={ {key: value} }")
    return f"{key} = {written} in the plan"
