"""What `peer doctor` says of one step and one evaluation of the user's code."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from peer.base.names import printable, shown
from peer.metrics.headline import headline_of
from peer.plan import Plan
from peer.runtime.health.diagnosis import Finding, Level
from peer.runtime.start.first_round import Evaluated, FirstRound, Stepped

ASK_FOR_EVALUATE = "to let your own evaluation decide, give --evaluate MODULE:FUNCTION"
_MOST_NAMES = 12


def own_code_findings(first: FirstRound, plan: Plan | None, *, has_failed: bool) -> list[Finding]:
    """Return the findings of a round under a `plan`, which is None if the federation's is not
    known. If it `has_failed`, no number is said to decide."""
    if first.stepped is None:
        return []
    findings = [_of_step(first.stepped), *_of_attributes(first.stepped)]
    if first.evaluated is not None:
        findings.append(_of_evaluation(first.evaluated))
        if not has_failed:
            findings.append(_of_measure(first.evaluated, plan))
    elif not has_failed:
        text = "nothing is measured, so there is no score, and the verdict cannot tell"
        findings.append(Finding("metric", Level.WARNING, text, ASK_FOR_EVALUATE))
    return findings


def _of_step(step: Stepped) -> Finding:
    took = f"one round took {step.seconds:.2f} s"
    took += " (with imports that later rounds do not need)" * step.has_imported
    returned = f"; it returned {_listed(step.returned)}" if step.returned else ""
    if not math.isfinite(step.moved):
        text = f"{took}, and left weights that are not finite{returned}"
        return Finding("step", Level.FAILED, text, "lower the learning rate, or scale the inputs")
    if not step.moved:
        return Finding("step", Level.WARNING, f"{took}, and moved no weight{returned}")
    moved = f"moved {step.weights:,} weights of the norm {step.norm:.3g} by {step.moved:.3g}"
    return Finding("step", Level.OK, f"{took}, and {moved}{returned}")


def _of_attributes(step: Stepped) -> Iterator[Finding]:
    if step.kept:
        yield Finding("attributes", Level.OK, f"kept: {shown(step.kept, _MOST_NAMES)}")
    if step.lost:
        text = f"lost at a restart and in exports: {shown(step.lost, _MOST_NAMES)}"
        yield Finding("attributes", Level.WARNING, text)


def _of_evaluation(found: Evaluated) -> Finding:
    text = f"on the {found.side} data, in {found.seconds:.2f} s: {_listed(found.numbers)}"
    is_finite = found.numbers and all(map(math.isfinite, found.numbers.values()))
    return Finding("evaluation", Level.OK if is_finite else Level.WARNING, text)


def _of_measure(found: Evaluated, plan: Plan | None) -> Finding:
    if plan is None:
        text = "which number decides is not known without the plan"
        return Finding("metric", Level.SKIPPED, text, "give --bootstrap or --plan")
    if found.is_guessed:
        text = "these numbers are panmesh's guess of what to measure"
        return Finding("metric", Level.WARNING, text, ASK_FOR_EVALUATE)
    headline = headline_of(plan)
    better = "higher" if headline.maximise else "lower"
    return Finding("metric", Level.OK, f"{headline.name} decides, and {better} is better")


def _listed(numbers: Mapping[str, float]) -> str:
    texts = (f"{printable(name)} {value:.4g}".strip() for name, value in numbers.items())
    return ", ".join(texts) or "no number"
