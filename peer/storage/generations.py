"""The models of a device across changes of its federation.

Each change starts a new generation of the plan, and a new model. The model in use is first linked
to `earlier/N`, which appears whole or not at all. Only then is it removed from the state, so a
crash at any moment leaves it in one of the two places. Key, audit, floors, spent epsilon, kept
models and the pin belong to the device, and stay where they are.
"""

from __future__ import annotations

import shutil
import time
from contextlib import suppress
from pathlib import Path

from peer.base.logs import warn_once
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.storage import run_directory as run
from peer.storage.checkpoint import (
    CHECKPOINTS,
    USABLE,
    header_of,
    newest_round,
    usable_checkpoint,
    usable_file,
)
from peer.storage.kept_models import keep_model, kept_models, pin_notice, pinned_model
from peer.storage.last_training import LAST_TRAINING
from peer.storage.made_alone import MADE_ALONE, STAND_IN, STANDS_IN, end_of_stand_in, models_alone
from peer.storage.originals import copy_whole
from peer.storage.remembered import REMEMBERED
from peer.storage.state import (
    CARD_COPY,
    IDENTITY,
    LEDGER,
    MODEL_CARD,
    NOTES,
    PEERS,
    SIDES,
    StateDirectory,
)
from peer.system.files import remove, sync_directory

PAST_MEMBERSHIPS = "former"
"""The folder with the models of a device's earlier memberships."""
_OF_MODEL = (
    LAST_TRAINING, CHECKPOINTS, USABLE, MODEL_CARD, CARD_COPY, SIDES, NOTES, run.START,
    f"{run.MODELS}/*", "sums-*.safetensors", run.METRICS, run.TOPOLOGY, run.SUMMARY, run.TRAFFIC,
    run.PLAN,
)  # fmt: skip
"""The files of one generation, in the order of their removal. The plan goes last, because it tells
a restart to which generation the rest belongs."""


def directory_in_use(state: Path, *, says_so: bool = False) -> Path:
    """Return the directory with the model that a device uses for predictions, exports and reports.

    That is the pinned one, and else the `model_directory` or its `stand_in`. The arguments and
    errors are those of `model_directory`.
    """
    pinned = pinned_model(state)
    if (folder := pinned or stand_in(state)) is None:
        return model_directory(state, says_so=says_so)
    if says_so:
        warn_once(STANDS_IN if pinned is None else pin_notice(pinned))
    return folder


def stand_in(state: Path) -> Path | None:
    """Return the directory of the model that new module code uses until the federation has one."""
    if not (folders := models_alone(state, STAND_IN)):
        return None
    own = stored_plan(folders[-1])
    newest = stored_plan(folder := model_directory(state))
    if own is None or newest is None or own.generation != newest.generation:
        return None
    if (end := end_of_stand_in(state)) is not None:
        weights = usable_file(folder)
        header = None if weights is None else header_of(weights)
        if header is not None and header.t >= end:
            return None
    return folders[-1]


def model_directory(state: Path, *, says_so: bool = False) -> Path:
    """Return the directory with a device's newest usable model, whatever its owner has pinned.

    After a change of the federation, that is the newest of `earlier/` until the new model has had
    its first T rounds. Before the federation's first usable model, it is the one that the device
    has made alone, if any. Otherwise it is the state itself. With `says_so`, the first two cases
    are logged. Raises UserError or StateError for damaged files.
    """
    if (alone := models_alone(state)) and not has_federated_model(state):
        if says_so:
            warn_once(MADE_ALONE)
        return alone[-1]
    if not (earlier := earlier_models(state)):
        return state
    plan = stored_plan(state)
    if plan is not None and plan.generation > int(earlier[-1].name):
        weights = usable_file(state)
        header = None if weights is None else header_of(weights)
        is_early = header is not None and header.t < plan.rounds
        checkpoint = None if is_early else usable_checkpoint(state)
        if checkpoint is not None and checkpoint.t >= plan.rounds:
            return state
    if says_so:
        warn_once(
            "the federation has changed, and its new model is not ready: this is the last one"
        )
    return earlier[-1]


def warn_if_unfinished(folder: Path, t: int) -> None:
    """Log if the model of round t in `folder` is a bare network, where the plan makes a blend."""
    with suppress(UserError, StateError):  # a prediction needs no readable plan
        plan = stored_plan(folder)
        if plan is not None and plan.blends and not _has_finished_model(folder):
            warn_once(
                f"the first usable model is not ready: this is only the network of round {t}; "
                "let the peer go on"
            )


def has_federated_model(state: Path) -> bool:
    """Tell whether the rounds have given a device a finished model, in any generation.

    Raises UserError or StateError for damaged files.
    """
    return any(map(_has_finished_model, (state, *earlier_models(state)[-1:])))


def _has_finished_model(folder: Path) -> bool:
    if (folder / USABLE).exists() or (folder / run.SUMMARY).exists():
        return True
    t = newest_round(folder)
    plan = stored_plan(folder) if t else None
    if plan is not None and t < plan.last:  # the usual case, in which no tensor need be read
        return False
    checkpoint = usable_checkpoint(folder)
    return checkpoint is not None and plan is not None and checkpoint.t >= plan.last


def holds_model(state: Path) -> bool:
    """Tell whether a device has learned anything, with others or alone."""
    return any(state.glob(CHECKPOINTS)) or bool(earlier_models(state) or models_alone(state))


def earlier_models(state: Path) -> list[Path]:
    """Return the directories of a state's earlier models, the newest last."""
    return run.numbered_folders(state / run.EARLIER)


def stored_plan(state: Path) -> Plan | None:
    """Return the plan of the model that a state is learning. Raises UserError if it is damaged."""
    try:
        return Plan.load(state / run.PLAN)
    except UserError:
        # A running peer may have written its next plan just after the first look.
        return Plan.load(state / run.PLAN) if (state / run.PLAN).exists() else None


def is_behind(state: Path, plan: Plan) -> bool:
    """Tell whether a state holds the model of an earlier generation than the plan's."""
    stored = stored_plan(state) if plan.generation > 1 else None
    return stored is not None and stored.generation < plan.generation


def keep_for_rollback(state: Path, *, has_finished: bool = False) -> None:
    """Let the kept models include the state's usable one, or its final one if it `has_finished`.

    A run with a single model keeps none. The caller holds the state. Raises StateError.
    """
    if not kept_models(state):  # only `earlier/` has the model of an ended membership
        for folder in earlier_models(state)[-1:]:
            keep_model(state, folder)
    if (state / USABLE).exists() or (has_finished and kept_models(state)):
        keep_model(state, state)


def retire_model(state: StateDirectory, *, began_apart: bool = False) -> None:
    """Move the state's model to `earlier/`, and leave room for a new one. Raises StateError.

    A model that was not ready yet, and has never replaced an earlier one, is dropped. One that
    `began_apart` is followed by another of its generation, and so counts as of the one before; if
    that has a model, it goes to `PAST_MEMBERSHIPS`.
    """
    path, plan = state.path, stored_plan(state.path)
    assert plan is not None
    _keep_ledger(state, plan)
    try:
        if model_directory(path) == path and usable_checkpoint(path) is not None:
            target = path / run.EARLIER / str(plan.generation - began_apart)
            if began_apart and target.exists():
                target = path / PAST_MEMBERSHIPS / f"apart-{time.time():.0f}"
            target.parent.mkdir(0o700, exist_ok=True)
            if _has_finished_model(path):
                keep_model(path, path)
            files = (*_OF_MODEL, REMEMBERED)
            copy_whole(path, files, target, linked=files)
            sync_directory(path)
        state.expect_no_checkpoint()
        for pattern in _OF_MODEL:
            if pattern == run.PLAN:
                sync_directory(path)
            for file in list(path.glob(pattern)):
                remove(file)
        sync_directory(path)
    except OSError as error:
        raise StateError(
            f"cannot move the last model to {path / run.EARLIER}: {error.strerror}",
            "no model is lost; free as much space as the state takes, and start the peer again",
        ) from None


def _keep_ledger(state: StateDirectory, plan: Plan | None) -> None:
    """Once the checkpoints are gone, only the ledger itself shows that it was not lost."""
    has_spent = (plan is not None and plan.has_noise) or (state.path / LEDGER).exists()
    state.keep_spent(state.spent() if has_spent else [])


def end_membership(state: StateDirectory, name: str, *, keeps_key: bool = False) -> None:
    """Make a state that has left its federation ready to join again. Raises StateError.

    All its models go to the folder `name` in `PAST_MEMBERSHIPS`. The one in use also becomes
    `earlier/0`, which is before any generation, so it predicts until there is a new one. After a
    crash, a second call finishes this.

    With `keeps_key`, the device stays a member, and only begins again in another place.
    """
    from peer.network.security.identity import KEY_FILE

    path = state.path
    archive = path / PAST_MEMBERSHIPS / name
    try:
        if not archive.exists():
            if (path / IDENTITY).exists():
                state.identity()  # which knows whether a ledger must be there
            _keep_ledger(state, stored_plan(path))
            archive.parent.mkdir(0o700, exist_ok=True)
            copy_whole(path, (*_OF_MODEL, REMEMBERED, LEDGER, f"{run.EARLIER}/**/*"), archive)
        if (path / run.EARLIER).exists():
            shutil.rmtree(path / run.EARLIER)
        if usable_checkpoint(in_use := model_directory(archive)) is not None:
            (path / run.EARLIER).mkdir(0o700)
            copy_whole(in_use, (*_OF_MODEL, REMEMBERED), path / run.EARLIER / "0")
        if keeps_key:
            state.expect_no_checkpoint()
        # The admission goes last, because it tells a restart that this is still to do.
        of_member = () if keeps_key else (IDENTITY, KEY_FILE, run.ADMISSION)
        for pattern in (*_OF_MODEL, PEERS, *of_member):
            sync_directory(path)
            for file in list(path.glob(pattern)):
                remove(file)
    except OSError as error:
        raise StateError(
            f"cannot move the last models to {archive}: {error.strerror}",
            "no model is lost; free twice as much space as the state takes, and start it again",
        ) from None


def finish_retiring(state: StateDirectory) -> None:
    """Complete a `retire_model` that a crash has cut off after the copy. Raises StateError."""
    earlier = earlier_models(state.path)
    plan = stored_plan(state.path) if earlier else None
    if plan is not None and plan.generation <= int(earlier[-1].name):
        retire_model(state)
