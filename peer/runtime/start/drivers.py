"""Chooses from the plan what a live peer runs: the driver, its finisher and its service."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.learning.blend.access import can_finish
from peer.masking.live.means import LiveMeans
from peer.network.wire.address import dial_address
from peer.plan.history import former_digests
from peer.rounds.blending import BLENDING
from peer.rounds.finisher import PLAIN, Finisher
from peer.rounds.hooks import Hooks
from peer.rounds.live.context import PeerContext
from peer.rounds.live.coordinated import Coordinated
from peer.rounds.live.gossip import GossipRounds
from peer.rounds.live.paced import PacedRounds
from peer.rounds.permutation import Permutation
from peer.rounds.waiting import has_exchanges
from peer.settings import PeerSettings
from peer.tables.common.live.service import LiveSums

Rounds = GossipRounds | Coordinated


def rounds_for(context: PeerContext, settings: PeerSettings, hooks: Hooks | None) -> Rounds:
    """Return the rounds of the plan's method. Raises UserError for a secret of no use."""
    plan = context.plan
    has_sums = plan.has_sums or plan.by_sums
    # A learner of the user's own makes no blend, but must still answer those who do.
    finisher = BLENDING if has_sums or plan.blends or can_finish(context.learner) else PLAIN
    if plan.traits.is_central:
        led = _coordinated(context, finisher, settings)
        if has_sums:
            led.service = LiveSums(led.service_context, lambda: led.learner)
        return led
    driver = PacedRounds if plan.pace and has_exchanges(plan) else GossipRounds
    rounds = driver(context, finisher, hooks)
    if has_sums:
        means = LiveMeans(context, rounds.pace.asked_for)
        rounds.service = LiveSums(
            rounds.service_context, lambda: rounds.learner, means, rounds.pace.hurry_to_renewal
        )
    return rounds


def _coordinated(context: PeerContext, finisher: Finisher, settings: PeerSettings) -> Coordinated:
    plan = context.plan
    manifest = context.learner.manifest
    credentials = context.credentials
    secret = settings.shared_secret()
    permutation = None
    former: Callable[[], Permutation] | None = None
    if plan.permutes and secret is not None:
        permutation = Permutation(secret, plan.digest, manifest)
        for old in former_digests(plan):
            former = partial(Permutation, secret, old, manifest)
    return Coordinated(
        context,
        finisher,
        coordinator=dial_address(settings.bootstrap[0]),
        coordinator_peer=None if credentials is None else credentials.federation.bootstrap.peer,
        permutation=permutation,
        former_permutation=former,
    )
