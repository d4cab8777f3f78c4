"""Chooses from the plan what a live peer runs: the driver, its finisher and its service."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.base.parts import part
from peer.learning.blend.access import can_finish, gives_rows
from peer.learning.learner import Learner
from peer.network.wire.address import dial_address
from peer.rounds.blending import BLENDING
from peer.rounds.finisher import PLAIN, Finisher
from peer.rounds.hooks import Hooks
from peer.rounds.live.bystander import Bystander
from peer.rounds.live.context import PeerContext
from peer.rounds.live.coordinated import Coordinated
from peer.rounds.live.gossip import GossipRounds
from peer.rounds.live.pace import Pace
from peer.rounds.live.paced import PacedRounds
from peer.rounds.live.service import Service
from peer.rounds.permutation import Permutation
from peer.rounds.waiting import has_exchanges
from peer.settings import PeerSettings

Rounds = GossipRounds | Coordinated
MakeMeans = Callable[[PeerContext, Pace | None], Service]
"""Returns the service that takes a peer's masked means. Under a coordinator there is no pace."""
MakeFits = Callable[[PeerContext, Pace | None, Callable[[], Learner]], Service]
"""Returns the service that also fits common models, for the learner that a function returns."""


def rounds_for(context: PeerContext, settings: PeerSettings, hooks: Hooks | None) -> Rounds:
    """Return the rounds of the plan's method. Raises UserError for a secret of no use."""
    plan = context.plan
    has_sums = plan.has_sums or plan.by_sums
    # A learner of the user's own makes no blend, but must still answer those who do.
    finisher = BLENDING if has_sums or plan.blends or can_finish(context.learner) else PLAIN
    if plan.traits.is_central:
        led = _coordinated(context, finisher, settings)
        led.service = _service(led, None)
        return led
    driver = PacedRounds if plan.pace and has_exchanges(plan) else GossipRounds
    rounds = driver(context, finisher, hooks)
    rounds.service = _service(rounds, rounds.pace)
    return rounds


def _service(rounds: Rounds, pace: Pace | None) -> Service:
    """Return what runs beside the rounds: no more than this peer can have a use for."""
    context = rounds.service_context
    if gives_rows(rounds.learner):
        fits: MakeFits = part("service of fits")
        return fits(context, pace, lambda: rounds.learner)
    if context.plan.by_sums:
        means: MakeMeans = part("service of means")
        return means(context, pace)
    return Bystander(context) if context.plan.has_sums else Service()


def _coordinated(context: PeerContext, finisher: Finisher, settings: PeerSettings) -> Coordinated:
    plan = context.plan
    manifest = context.learner.manifest
    credentials = context.credentials
    secret = settings.shared_secret()
    permutation_by = None
    if plan.permutes and secret is not None:
        permutation_by = partial(Permutation, secret, manifest=manifest)
    return Coordinated(
        context,
        finisher,
        coordinator=dial_address(settings.bootstrap[0]),
        coordinator_peer=None if credentials is None else credentials.federation.bootstrap.peer,
        permutation_by=permutation_by,
    )
