"""Whose measure decides at a live peer, and what to do if the plan names another."""

from __future__ import annotations

import copy

from peer.base.user_code import BARE
from peer.errors import MetricError
from peer.plan import Plan
from peer.runtime.data.data_source import blaming_data
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS
from peer.storage.state import stored_card
from peer.wording import either


def with_own_measure(settings: PeerSettings, plan: Plan) -> PeerSettings:
    """Return the settings with the `evaluate` and the step that the user's code implies.

    Raises UserError.
    """
    from peer.learning.kinds.decision import with_measure

    card = stored_card(settings.state) if any(settings.state.glob(CHECKPOINTS)) else None
    had_shape = card is not None and not (card.factory or BARE).endswith(BARE)
    if had_shape and settings.sources.has_two_ways_to_build():
        settings = settings.with_sources(settings.sources.as_on_card())
    if settings.data is None:  # the plan's data come without loaders
        return settings
    with blaming_data():
        sources = with_measure(
            settings.sources, metric=plan.task.metric, device=settings.device, card=card
        )
    if sources.is_opaque and settings.replicas > 1 and not settings.dealt:
        sources = copy.copy(sources)  # without scans, so that each replica watches its own loaders
    return settings.with_sources(sources)


def word_for_device(error: MetricError, settings: PeerSettings) -> None:
    """Give an error the hint that works at a peer, whose plan alone names the metric."""
    if settings.is_invited:
        error.hint = (
            "the operator names the number that decides, and whether it is better high or low: "
            f"bootstrap change --metric {error.metric} --direction {error.direction}"
        )
    else:
        in_plan = (
            f'in the plan\'s [task]: metric = "{error.metric}" and direction = "{error.direction}"'
        )
        as_arguments = f"by metric={error.metric!r} and direction={error.direction!r}, or {in_plan}"
        place = either(in_plan, python=as_arguments)
        error.hint = "name the number that decides, and whether it is better high or low, " + place
