"""The memory and time that a population needs, estimated before anything large is allocated."""

from __future__ import annotations

from datetime import timedelta

from peer.errors import UserError
from peer.learning.training.schedule import samples_per_round
from peer.plan import Plan
from peer.system.memory import free_memory

PRODUCTS_PER_SECOND = 2e10
"""[choice] Multiplications and additions a second of one core, by which times are estimated."""
_PEER = 8_000
"""Bytes of a peer beside its models: matcher, rows, indices."""
_WORKER = 250_000_000
"""Bytes of a process with torch."""


def check_memory(plan: Plan, e: int, shared: int, workers: int, here: int | None = None) -> None:
    """Raise UserError when a population of models of `e` values does not fit into memory.

    `shared`: bytes of the matrices that the `workers` share. `here`: how many of the plan's peers
    they are of.
    """
    beside_them = beside(plan, e) if here in (None, plan.n) else 0
    needed, free = shared + beside_them + _WORKER * (workers + 1), free_memory()
    if needed > free:
        raise UserError(
            f"{plan.n} peers with models of {e} values need about {gigabytes(needed)} of memory, "
            f"and {gigabytes(free)} are free; the training would take at least "
            f"{least_time(plan, e, max(1, workers))}",
            "take fewer peers or a smaller model",
        )


def beside(plan: Plan, e: int) -> int:
    """Return the bytes that a population needs beside its engine's matrices."""
    n, needed = plan.n, _PEER * plan.n
    if plan.blends or plan.has_verdict:
        needed += (
            (1 + 2 * plan.blends) * 4 * n * e
        )  # the networks trained alone, and the blends' parts
    if plan.traits.is_central:
        needed += 2 * 4 * n * e  # what is sent, and as it arrives
    if plan.traits.sends_updates:
        needed += 4 * 8 * n * n  # cosines of all pairs, and the clustering's copies
    elif not plan.traits.is_central:
        needed += 8 * 2 * n * plan.sketch_buckets(e)  # sketches in float64
    return needed


def least_time(plan: Plan, e: int, cores: int) -> timedelta:
    """Return a lower bound of the training time: of products alone, of dense layers."""
    samples = plan.partition.train_per_peer or 1
    products = 6.0 * e * samples_per_round(plan, samples) * plan.n * plan.rounds
    return timedelta(seconds=round(products / (PRODUCTS_PER_SECOND * cores)))


def gigabytes(size: float) -> str:
    """Return a number of bytes as a refusal words it."""
    return f"{size / 1e9:.1f} GB"
