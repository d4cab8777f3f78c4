"""Judges a paper's claims by the lines of a study."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from simulations.experiments.paper.table import PaperClaim
from simulations.running.study import Line

LEAST = 0.002
"""[choice] Least difference of two figures where a claim says "above": 0.2 points of accuracy."""


def reading(claims: Sequence[PaperClaim], lines: Sequence[Line]) -> list[str]:
    """Return a line for each claim that can be judged: what the paper says, and what was seen."""
    return [text for claim in claims if (text := _judge(claim, lines))]


def _judge(claim: PaperClaim, lines: Sequence[Line]) -> str:
    compared = list(_compared(claim, lines))
    if not compared:
        return ""
    points = claim.figure == "accuracy_mean"
    parts = (
        f"{place} {100 * d:+.1f}" if points else f"{place} {d:+.2f}" for place, d, _ in compared
    )
    differences = ", ".join(part.strip() for part in parts) + (" points" if points else "")
    return f"{claim.text}: {how_often([seen for *_, seen in compared])} ({differences})"


def how_often(seen: Sequence[bool]) -> str:
    """Return in words in how many comparisons a claim was seen."""
    if len(seen) == 1:
        return "seen" if seen[0] else "not seen"
    if not any(seen):
        return f"not seen in any of {len(seen)}"
    return f"seen in {'all' if all(seen) else f'{sum(seen)} of'} {len(seen)}"


def _compared(claim: PaperClaim, lines: Sequence[Line]) -> Iterator[tuple[str, float, bool]]:
    """Yield (where, better - worse, whether the claim is seen) of all pairs that it compares."""
    chosen = claim.better.keys() | claim.worse.keys()

    def of(group: Mapping[str, str]) -> dict[tuple[str, ...], Line]:
        found = {}
        for line in lines:
            labels = {**line.labels, "method": line.variant}
            if all(labels.get(key) == text for key, text in group.items()):
                found[tuple(text for key, text in labels.items() if key not in chosen)] = line
        return found

    better, worse = of(claim.better), of(claim.worse)
    for place in better:
        if place in worse:
            pair = better[place].figures, worse[place].figures
            above, below = (figures[claim.figure] for figures in pair)
            if above is not None and below is not None:
                difference = above - below
                yield " ".join(place), difference, difference >= _least(claim, pair)


def _least(claim: PaperClaim, pair: Iterable[Mapping[str, float | int | None]]) -> float:
    """Return the least difference of two lines' figures with which a claim is seen."""
    if claim.margin is not None:
        return -claim.margin
    deviation = f"{claim.figure.removesuffix('_mean')}_sd"
    return max(LEAST, *(figures[deviation] or 0.0 for figures in pair))
