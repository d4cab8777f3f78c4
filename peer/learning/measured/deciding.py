"""Decides, once for a call or a start, whose measure counts where the user has given none."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.base.logs import warn_once
from peer.base.sources import UNMEASURED, Sources
from peer.data.dataset.calling import asking_for_evaluate
from peer.plan.catalog import HUB

if TYPE_CHECKING:
    from peer.data.dataset.card import ModelCard


def with_measure(
    sources: Sources,
    *,
    metric: str | None = None,  # noqa: ARG001
    device: str = "cpu",
    card: ModelCard | None = None,
) -> Sources:
    """Return the sources with the `evaluate`, and the step, that the user's code implies.

    `metric` is the one that the user or the plan has named. A state that has a `card` keeps its
    path. Sources that need neither come back as they are. Raises UserError.
    """
    is_own_module = sources.model is not None and not str(sources.texts.model).startswith(HUB)
    if not is_own_module or sources.evaluate is not None or sources.step is None:
        return sources
    if card is not None:
        reason = "only your own code has called this state's module" if card.is_opaque else ""
    else:
        from peer.learning.measured.fall_back import why_opaque  # it imports torch

        reason = why_opaque(sources, device)
    if not reason:
        return sources
    warn_once(asking_for_evaluate(reason))
    return sources.changed(evaluate=UNMEASURED)
