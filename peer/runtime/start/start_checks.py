"""What a starting peer checks: that plan, settings, checkpoint and learner fit each other."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from peer.algorithms.conflicts import check_algorithm
from peer.data.dataset.schema import NO_SCHEMA, Schema
from peer.errors import StateError, UserError
from peer.learning.learner import FINAL, MAKING, STEP, Learner, local_state
from peer.learning.personal import PartlyPersonal
from peer.learning.task_check import check_app_plan
from peer.plan import Plan
from peer.runtime.data.data_source import AS_BEFORE, check_schema
from peer.runtime.health.file_limit import warn_of_few_files
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.inheritance import prepare_spare
from peer.runtime.owner.joined_plan import check_protection
from peer.runtime.start.idle_keys import warn_of_idle_keys
from peer.runtime.start.plan_check import check_clusters, check_privacy, check_sums
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.state import StateDirectory
from peer.wording import flag

log = logging.getLogger(__name__)


def keep_floors(settings: PeerSettings, state: StateDirectory) -> Callable[..., None]:
    """Store the owner's floors, and return what checks a plan and the settings for it, by these
    floors and by the plan that the device has joined.

    Raises UserError or StateError.
    """
    state.spare = prepare_spare(settings)
    floors = Floors.of(settings)
    floors.keep(state.path, state.spare)

    def check(plan: Plan, used: PeerSettings) -> None:
        floors.check(plan, used)
        check_protection(plan, used)

    return check


def check_start(
    plan: Plan, index: int, settings: PeerSettings, checkpoint: Checkpoint | None
) -> None:
    """Raise UserError or StateError when the plan, whoever sent it, is not for this peer."""
    from peer.learning.kinds.kind import kind_of

    warn_of_few_files(plan.n)
    if settings.flower is not None:
        check_app_plan(plan)
    _check_central(plan, settings)
    check_clusters(plan, data=settings.data)
    check_algorithm(plan)
    check_sums(plan)
    warn_of_idle_keys([plan], kind_of(settings.sources).own_code, is_live=True)
    if plan.privacy.enabled:
        check_privacy(plan)
    if checkpoint is not None:
        _check_checkpoint(checkpoint, plan, index, settings.state)
        if checkpoint.t >= plan.last:
            log.info("already finished: round %d of %d", checkpoint.t, plan.last)


def _check_central(plan: Plan, settings: PeerSettings) -> None:
    """Raise UserError when a central method lacks its coordinator or its secret here."""
    if plan.traits.is_central and len(settings.bootstrap) != 1:
        raise UserError(
            f"the method {plan.method} has one coordinator",
            "start bootstrap --plan FILE, and every peer with its "
            + flag("bootstrap", "HOST:PORT")
            + " alone",
        )
    if plan.permutes and settings.shared_secret() is None:
        raise UserError(
            "the plan permutes updates by a secret, which this peer has not been given",
            "give every peer, and never the coordinator, the same " + flag("secret_file", "FILE"),
        )


def _check_checkpoint(checkpoint: Checkpoint, plan: Plan, index: int, path: Path) -> None:
    if checkpoint.plan != plan.digest:
        raise StateError(
            f"{path} belongs to a run of another plan ({checkpoint.plan})",
            "of a plan only the rounds can be raised, and training and waiting adjusted for the "
            "rounds to come; for other changes give another " + flag("state"),
        )
    if checkpoint.index != index:
        raise StateError(f"{path} belongs to peer {checkpoint.index}, this is {index}")


def in_common(schema: Schema | None, learner: Learner) -> Schema | None:
    """Return what of a schema all peers must agree on: with heads of their own, not the classes.

    Those of a text are its words, which the inputs are made of, too.
    """
    if schema == NO_SCHEMA:
        return None
    if schema and schema.is_ragged:
        schema = replace(schema, shape=())
    if schema and not schema.text and isinstance(learner, PartlyPersonal) and learner.has_own_head:
        return replace(schema, classes=0, class_names=None)
    return schema


def check_learner(
    checkpoint: Checkpoint, learner: Learner, schema: Schema | None, path: Path
) -> None:
    """Raise StateError when the checkpoint's model is not one for these data, or this model."""
    if checkpoint.schema is not None and schema is not None:
        check_schema(checkpoint.schema, schema, path)
    if checkpoint.model.size != learner.manifest.size:
        raise StateError(
            f"the model in {path} has {checkpoint.model.size} values, the model now "
            f"{learner.manifest.size}",
            AS_BEFORE,
        )
    checkpoint.check_frozen(learner.manifest, path)
    layouts = [
        {n: (v.shape, v.dtype) for n, v in state.items() if not n.startswith((FINAL, MAKING, STEP))}
        for state in (checkpoint.local, local_state(learner))
    ]
    if layouts[0] != layouts[1]:
        raise StateError(
            f"the model in {path} has other integers, buffers or personal tensors than now",
            AS_BEFORE,
        )
