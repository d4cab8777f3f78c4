"""Makes a live peer's learner of its Flower app, and says what that means for the app."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, NamedTuple

from peer.base.condition import Condition
from peer.base.progress import tell
from peer.learning.flower.build import OpenApp
from peer.learning.learner import Learner
from peer.plan import Plan
from peer.plan.catalog import FLOWER
from peer.plan.methods import ALONE
from peer.plan.periods import OPEN
from peer.runtime.start.flower_handover import handed_over
from peer.settings import PeerSettings
from peer.storage.app_state import carried_app_state

if TYPE_CHECKING:
    from peer.learning.flower.scripts import ScriptFacts

log = logging.getLogger(__name__)


def app_learner(
    settings: PeerSettings, plan: Plan, index: int, condition: Condition | None = None
) -> Learner:
    """Return the learner of peer `index`, whose settings name an app. Raises UserError.

    The device's `condition` is told if it gets no verdict.
    """
    sources = settings.sources
    opened: OpenApp | None = sources.scans.get(OpenApp)  # the replicas of a process share it
    if opened is None or opened.plan != plan:
        opened = sources.scans[OpenApp] = _opened(settings, plan, index, is_dry=False)
    return _learner_of(opened, settings, index, condition)


def _opened(settings: PeerSettings, plan: Plan, index: int, *, is_dry: bool) -> OpenApp:
    app = settings.sources.flower
    assert app is not None
    return OpenApp(
        app,
        plan,
        is_simulated=settings.dealt,
        is_dry=is_dry,
        first=index,
        replicas=settings.replicas,
        shown=handed_over(plan, settings.state.parent) if settings.dealt else None,
    )


def _learner_of(
    opened: OpenApp, settings: PeerSettings, index: int, condition: Condition | None
) -> Learner:
    plan, sources = opened.plan, settings.sources
    meets_strangers = settings.is_invited or settings.federation or settings.insecure
    is_device = bool(meets_strangers) and not settings.dealt
    learner = opened.learner(index, threads=settings.threads, is_device=is_device)
    # These import Flower, which only `OpenApp` may be the first to do.
    from peer.learning.flower.learner import flower_in
    from peer.learning.flower.scored import ScoredApp

    if context := carried_app_state(settings.state):
        flower_in(learner).begin_with(context)
    flower_in(learner).check_losses()
    scored = getattr(learner, "whole", None)
    if condition is not None and isinstance(scored, ScoredApp):
        scored.report_to(condition)
    said = opened.introduction(plan.method, None if plan.until == OPEN else plan.last)
    if said not in sources.scans:
        sources.scans[said] = True
        tell(said)
    if opened.sets_partition and not settings.dealt:
        log.info("no node config is given: partition-id is %d of %d partitions", index, plan.n)
    return learner


class Tried(NamedTuple):
    """What a dry run of a peer's start has done, in a `text`, and the facts of a `script`."""

    text: str
    script: ScriptFacts | None


def rehearse_app(settings: PeerSettings, plan: Plan | None, index: int) -> Tried:
    """Train once and evaluate, in a dry run. Raises UserError."""
    opened = _opened(settings, plan or Plan(model=FLOWER, method=ALONE), index, is_dry=True)
    learner = _learner_of(opened, settings, index, None)
    model = learner.fit(learner.initial(), 1)
    learner.evaluate(model)
    if plan is not None and plan.judges_by_loss:
        learner.train_losses([model], 1)  # it refuses an app whose losses the method cannot use
    text = (
        f"it has trained {learner.manifest.size:,} weights on {learner.samples:,} examples; only "
        "the start compares them with the members' weights"
    )
    return Tried(text, opened.shown.script)
