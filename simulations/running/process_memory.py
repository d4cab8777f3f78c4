"""Refuse a federation of real processes that cannot fit into this machine's memory.

Every figure is somewhat below the least that was measured, so that a run that fits is not refused.
"""

from __future__ import annotations

import math
from contextlib import suppress

from peer.base.sources import Sources
from peer.data.dataset.lazy_rows import unread
from peer.data.dataset.partition import Dealer
from peer.data.pretrained.base import uses_base
from peer.errors import UserError
from peer.learning.from_samples import card_of, check_inputs, load_data, module_of
from peer.plan import Plan
from peer.plan.catalog import ESTIMATORS
from peer.system.memory import free_for_processes
from peer.wording import either
from simulations.engine.estimate import gigabytes

FORK, WITH_TORCH, WITH_SKLEARN = 25_000_000, 150_000_000, 70_000_000
"""Bytes that a peer shares with nobody: as a fork, and if it imports its library itself."""
COPIES = 4
"""How many times a peer holds its model. It was 4.7 times alone, and 6.3 or more with partners."""


def check_processes(plan: Plan, peers: int, held: int, *, forked: bool) -> None:
    """Raise UserError unless `peers` processes fit, each with `held` bytes of models and data."""
    with_torch = FORK if forked else WITH_TORCH
    each = held + (WITH_SKLEARN if plan.model in ESTIMATORS else with_torch)
    if peers * each > (free := free_for_processes()):
        raise UserError(
            f"{peers} peers as real processes need at least {gigabytes(peers * each)} of memory, "
            f"and {gigabytes(free)} are free",
            f"take fewer peers (at most {free // each} fit) or a smaller model, or use "
            + either("simulate run --backend laboratory", python="a simulated backend"),
        )


def held_by_peer(plan: Plan, sources: Sources) -> int:
    """Return the bytes of models and samples that a peer holds in the mean, as far as is known.

    Pretrained models and samples that are read on demand may stay in files, and do not count.
    """
    held = 0
    if uses_base(plan, sources.texts.model):
        return held
    with suppress(UserError):  # the peers tell of a mistake, with all that they know of it
        data = load_data(plan, sources, shared=True)
        check_inputs(plan.model, data)
        # Dealing also warns of too few samples, which the peers say only in their logs.
        dealer = Dealer(data, plan)
        samples = sum(len(part) for index in range(plan.n) for part in dealer.share(index))
        if not unread(data.train_x):
            held += 4 * math.prod(data.shape) * samples // plan.n
        if plan.model not in ESTIMATORS:
            tensors = module_of(card_of(plan, data, sources)).parameters()
            # A lazy layer has no size yet, and its data are empty.
            held += COPIES * sum(own.data.nbytes for own in tensors if own.requires_grad)
    return held
