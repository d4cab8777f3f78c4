"""How a federation finds its task: devices guess it from their labels, and the node decides.

Until then no device makes a summary, which would list the values of a numeric label as classes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from typing import Final, NoReturn

from peer.base.sources import Sources, as_sources
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError
from peer.learning.task_check import check_learning
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.messages import Guess
from peer.plan import Plan

log = logging.getLogger(__name__)

REPEAT: Final = 1.0
"""Seconds between two guesses of a device: a node that restarts has forgotten them."""
TELLING_ROWS: Final = 50
"""[choice] Among fewer rows, a few codes can look like a quantity, as most of them occur once."""


def with_task(plan: Plan, kind: str) -> Plan:
    """Return the plan with its task decided."""
    task = plan.task.model_copy(update={"kind": kind, "infer": False})
    return plan.model_copy(update={"task": task})


def awaits_task(plan: Plan) -> bool:
    """Tell whether the devices' labels are to decide the task, since no other key does."""
    is_fixed = plan.table.positive or plan.start or plan.has_noise or plan.encoding.columns
    if not plan.task.infer or plan.task.kind != "classification" or is_fixed:
        return False
    try:
        check_learning(with_task(plan, "regression"))
    except UserError:
        return False
    return True


def guess_task(data: Sources | str | None, plan: Plan) -> Guess:
    """Return what a device's labels suggest; data that are no table suggest classes.

    Raises UserError for a table that cannot be read.
    """
    from peer.data.loading.kinds import read_raw
    from peer.data.sources.functions import read_import
    from peer.data.sources.objects import read_object
    from peer.data.sources.registry import reader_of
    from peer.data.sources.tabular import table_files

    sources = as_sources(data)
    if not sources.texts.data or sources.is_opaque:
        return Guess()  # with no rows, it takes no side
    read, request = reader_of(sources)
    if read not in (table_files, read_import, read_object):  # the others have no label column
        return Guess()
    request = replace(request, roles=plan.table, targets="number", pretrained=True)
    hints = read_raw(read, request, quiet=True).label_hints()
    if hints is None:
        return Guess()
    rows = 1 if plan.by_sums else hints.rows  # then every device counts once
    return Guess(is_quantity=hints.is_quantity, has_names=hints.has_names, rows=rows)


def decided_task(guesses: Collection[Guess]) -> str:
    """Return the task that the devices' labels would suggest if they were in one table.

    [choice] Names, or codes with leading zeros, in half of the rows make classes. Otherwise one
    device of `TELLING_ROWS` rows with a quantity is enough, as more rows only add values. Smaller
    ones need most of the rows.
    """
    rows = sum(guess.rows for guess in guesses)
    named = sum(guess.rows for guess in guesses if guess.has_names)
    sizes = [guess.rows for guess in guesses if guess.is_quantity]
    is_quantity = 2 * sum(sizes) > rows or max(sizes, default=0) >= TELLING_ROWS
    return "regression" if is_quantity and 2 * named < rows else "classification"


async def tell_guess(transport: Transport, node: str, guess: Guess, quorum: int) -> NoReturn:
    """Repeat a guess to the bootstrap node, until its next plan makes this peer start again."""
    log.info("waiting for the start: the labels of %d devices decide the task", quorum)
    while True:
        with suppress(UnreachableError, RefusedError, ProtocolError):
            await transport.request(node, guess, timeout=RENDEZVOUS_TIMEOUT)
        await asyncio.sleep(REPEAT)
