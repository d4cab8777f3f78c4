"""What a run directory has come to, or the best of many, for the first sentence of a report."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from peer.observing.directories import Directories
from peer.observing.outcome import RunResult, result_of
from simulations.reports.collection import Collection, Group, setting_name
from simulations.reports.latex import NO_CONTESTANT


def result_in(run: Path) -> RunResult:
    """Return the result of a run directory, as its live page has it. Raises UserError."""
    return result_of(Directories([run]).look())


def best_result(collection: Collection) -> RunResult:
    """Return the result of the best method and setting, as a mean over its seeds."""
    best, setting = _best(collection)
    seeds = [result_in(run.folder) for run in best.runs]
    headline = seeds[0].headline
    alone = [result_in(run.folder).score for run in best.alone] or [own.alone for own in seeds]
    has_baseline = None not in alone and not best.runs[0].plan.traits.is_alone
    is_trained_alike = len({seed.training for seed in seeds}) == 1
    return replace(
        seeds[0],
        score=headline.mean(own.score for own in seeds),
        alone=headline.mean(alone) if has_baseline else None,
        groups=seeds[0].groups if len({own.groups for own in seeds}) == 1 else 0,
        training=seeds[0].training if is_trained_alike else None,
        setting=setting,
        is_finished=not collection.unfinished,
    )


def _best(collection: Collection) -> tuple[Group, str]:
    """Return the best group and words for it; the first, if the scores cannot be compared."""
    references = [group for group in collection.groups if _is_reference(group)]
    rivals = [group for group in collection.groups if group not in references] or references
    headline = collection.headline
    scores = [group.line.score_mean for group in rivals if group.line.headline == headline]
    known = [headline.sign * score for score in scores if score is not None]
    best, rank = rivals[0], ""
    if len(known) == len(rivals) > 1:
        best = rivals[known.index(max(known))]
        apart = " and ".join(sorted({group.name for group in references if group not in rivals}))
        rank = f", the best apart from {apart}" if apart else ", the best here"
    labels = f" ({setting_name(best.labels)})" if best.labels else ""
    return best, f"with {best.name}{labels}{rank}"


def _is_reference(group: Group) -> bool:
    plan = group.runs[0].plan
    return plan.traits.is_alone or plan.method == NO_CONTESTANT
