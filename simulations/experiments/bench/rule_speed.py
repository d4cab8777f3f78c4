"""The time of the rules alone, without training: the best of a few times, one thread."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from bootstrap.methods.cfl.bipartition import bipartition, contrast, cosines, gram
from peer.matching.panm.naem import fit_two_gaussians
from peer.matching.selection import most_similar
from simulations.experiments.bench.harness import Row, markdown_table, timed


def run_rules(*, clients: int = 1000, repeats: int = 5) -> list[Row]:
    """Measure CFL's cut of `clients` clients, and NSMC's and NAEM's choices of one peer.

    A row has `rule`, `size` (in words) and `ms`.
    """
    rng = np.random.default_rng(0)
    # Four directions and noise: what the cut has to tell apart.
    directions = rng.normal(size=(4, 2000))
    updates = directions[np.arange(clients) % 4] + rng.normal(size=(clients, 2000))
    alpha = cosines(gram(list(updates.astype(np.float32))))
    cut = bipartition(alpha)
    y = np.concatenate([rng.normal(0.5, 0.05, 10), rng.normal(0.1, 0.05, 10)])
    bag = np.arange(20) < 10
    similarities = dict(enumerate(rng.random(15).tolist()))
    measured: Sequence[tuple[str, str, Callable[[], Any]]] = (
        ("bipartition", f"M = {clients}", lambda: bipartition(alpha)),
        ("contrast of a cut", f"M = {clients}", lambda: contrast(alpha, cut)),
        ("cosines from products", f"M = {clients}", lambda: cosines(alpha)),
        ("NAEM, two Gaussians", "20 similarities", lambda: fit_two_gaussians(y, bag)),
        ("NSMC, selection", "5 of 15", lambda: most_similar(similarities, 5)),
    )
    return [
        {"rule": rule, "size": size, "ms": 1000 * min(timed(call) for _ in range(repeats))}
        for rule, size, call in measured
    ]


def rules_table(rows: Sequence[Row]) -> str:
    """Return the rows as a Markdown table."""
    return markdown_table("| rule | size | ms |", "| {rule} | {size} | {ms:.3g} |", rows)
