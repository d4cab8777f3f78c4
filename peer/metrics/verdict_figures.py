"""Verdicts as programs get them: of one peer with its partners, and counted over many.

`peer.metrics.verdict_text` puts them into words. Imports neither torch nor numpy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import fmean
from typing import Any, get_args

from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict import Outcome, Verdict
from peer.plan import Plan


@dataclass(frozen=True)
class PeerVerdict:
    """A peer's verdict, and whom it learned with.

    `partners` is None where the rows name none although there may be some: at a broker, and in
    large central runs. `bag_size` then tells how many they are.
    """

    index: int
    verdict: Verdict
    partners: tuple[int, ...] | None
    bag_size: int | None = None

    def to_json(self) -> dict[str, Any]:
        """Return the `verdict` of a JSON log line and of `peer status --json`."""
        return {
            "outcome": self.verdict.outcome,
            "difference": self.verdict.difference,
            **self.verdict.model_dump(mode="json"),
            "own_only": is_own_only(self.verdict),
            "learned_with": None if self.partners is None else list(self.partners),
        }


def is_own_only(verdict: Verdict) -> bool:
    """Return whether the exported model is a blend of models that were all trained alone."""
    used = {name for name, weight in verdict.parts.items() if weight > 0}
    return bool(used) and used <= verdict.own_parts


def partners_in(plan: Plan, choice: TopologyRow) -> tuple[int, ...]:
    """Return whom a peer learned with, by its last row of topology."""
    # With a coordinator an empty bag says that nobody shares the peer's model.
    named = choice.bag if plan.traits.is_central else choice.bag or choice.neighbours
    return tuple(sorted({j for j in named if 0 <= j < plan.places and j != choice.index}))


def verdict_in(plan: Plan, row: MetricRow, choice: TopologyRow | None) -> PeerVerdict | None:
    """Return the verdict of a round's rows; None if they have none, or are an attacker's."""
    if row.verdict is None or row.attacker:
        return None
    unnamed = choice is None or (row.bag_size and not choice.bag)
    partners = None if choice is None or unnamed else partners_in(plan, choice)
    return PeerVerdict(row.index, row.verdict, partners, row.bag_size)


def count_verdicts(verdicts: Iterable[Verdict | None]) -> dict[str, Any]:
    """Return the key `verdicts` of a summary; no entry where there are none.

    Both means are over the same peers, those with both scores.
    """
    found = [verdict for verdict in verdicts if verdict is not None]
    if not found:
        return {}
    outcomes = Counter(verdict.outcome for verdict in found)
    pairs = [
        (v.federated, v.alone) for v in found if v.federated is not None and v.alone is not None
    ]
    counts = {
        "peers": len(found),
        **{name.replace(" ", "_"): outcomes[name] for name in get_args(Outcome)},
        "own_only": sum(map(is_own_only, found)),
        "federated_mean": fmean(pair[0] for pair in pairs) if pairs else None,
        "alone_mean": fmean(pair[1] for pair in pairs) if pairs else None,
    }
    return {"verdicts": counts}
