"""Builds the model in a folder of a state, or in a safetensors export, and checks its code."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from pydantic import ValidationError
from safetensors import SafetensorError

from peer.base.sources import is_object
from peer.base.user_code import BARE, HELD, check_importable
from peer.data.dataset.card import ModelCard, read_card
from peer.data.pretrained.base import Base
from peer.errors import UserError
from peer.export.code_check import check_model, check_same_code, probe_of_unused
from peer.export.formats.programs import first_line
from peer.export.learned import (
    CANDIDATE_MARK,
    SINGLE_MARK,
    LearnedModel,
    learned_model,
    model_of_tensors,
)
from peer.export.own_code import with_code
from peer.learning.blend.blend import SINGLE
from peer.learning.flower.arrays import LAYOUT
from peer.learning.learner import RECORDS, Learner, LocalState, frozen_tensors, restore
from peer.learning.personal import PartlyPersonal
from peer.learning.task_check import TASK_METRICS
from peer.plan.catalog import HUB
from peer.storage.checkpoint import Checkpoint, completed, follow_layout, usable_checkpoint
from peer.storage.model_files import read_model_file
from peer.storage.run_directory import COMMON, MODELS, replica_states
from peer.storage.state import MODEL_CARD
from peer.system.files import read_whole
from peer.wording import either, flag

_OPENERS = {".pt2": "torch.export.load", ".onnx": "an ONNX runtime"}


def model_in(
    state: Path,
    *,
    task: object = None,
    model: str | Callable[..., Any] | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Return the model in this very folder of a state, in use or not; see `load_model`."""
    from peer.learning.build import rebuild

    checkpoint = usable_checkpoint(state)
    if checkpoint is None:
        if state.suffix == ".safetensors" and not state.exists():
            raise UserError(f"there is no file {state}", "check its name")
        if (state / COMMON).is_dir() or any(state.glob(f"{MODELS}/*/*.safetensors")):
            raise UserError(
                f"{state} is the folder of a simulation", f"name a file in {state / MODELS}"
            )
        if replicas := replica_states(state):
            raise UserError(
                f"{state} holds {len(replicas)} replicas", f"give one as the state: {replicas[0]}"
            )
        raise UserError(
            f"no peer has finished a round in {state}",
            "if its peer is running, it has a model within about a minute; else give its state "
            "directory, or an exported .safetensors file",
        )
    if LAYOUT in checkpoint.local:
        raise UserError(
            f"{state} has the arrays of a Flower app, and only the app's code can use them",
            "peer export writes them to a .npz or .safetensors file, as does export_model",
        )
    try:
        card = read_card(read_whole(state / MODEL_CARD), state / MODEL_CARD)
    except OSError as error:
        raise UserError(
            f"cannot read {state / MODEL_CARD}: {error.strerror}",
            "it says what the model is: restore it, or start the peer again with its data; "
            "a learner of your own has none, and its tensors are in models/",
        ) from None
    except ValidationError as error:
        raise UserError(
            f"{state / MODEL_CARD} does not say what the model is: {first_line(error)}"
        ) from None
    card = _with_task(_with_model(with_code(card), model), task)
    learner = rebuild(card, checkpoint.local, device)
    # Other tensors have a message of their own, so this is compared only once they fit.
    of_code = probe_of_unused(learner, card, checkpoint, state)
    learner, checkpoint = with_weights_of(checkpoint, learner, state)
    if (probes := checkpoint.probes) is not None:
        check_same_code(probes.of_code, of_code, state)
    of_model = None if probes is None else probes.of_model
    try:
        check_model(learner, card, checkpoint.exported, of_model, state)
        return learned_model(learner, card, checkpoint, device)
    except ValueError:
        raise _other_layout(state) from None


def _other_layout(state: Path) -> UserError:
    return UserError(
        f"the model of {state} has changed: its factory makes another layout now",
        "install the code of before; or lift any pin, and start the peer with the new code",
    )


def with_weights_of(
    checkpoint: Checkpoint, learner: Learner, state: Path
) -> tuple[Learner, Checkpoint]:
    """Return a learner fresh from `rebuild` with what a `state`'s checkpoint keeps beside its
    vector, and the `completed` checkpoint. Raises UserError or StateError if they do not fit."""
    follow_layout(learner, checkpoint)
    checkpoint = completed(checkpoint, learner)
    if personal := {entry.name for entry in learner.manifest.entries} & checkpoint.local.keys():
        learner = PartlyPersonal(learner, personal)
    try:
        restore(learner, checkpoint.local)
        fits = learner.manifest.size == checkpoint.model.size
    except ValueError:
        fits = False
    if not fits:
        raise _other_layout(state)
    checkpoint.check_frozen(learner.manifest, state)
    return learner, checkpoint


def model_of_export(
    path: Path, task: object, model: str | Callable[..., Any] | None, device: str
) -> LearnedModel:
    """Return the model of a safetensors export; see `load_model`."""
    try:
        arrays, metadata = read_model_file(path)
        if SINGLE_MARK in metadata:
            arrays[SINGLE] = np.frombuffer(metadata[SINGLE_MARK].encode(), np.uint8)
        card = _with_task(read_card(metadata["card"], path), task)
        # An export may come from anybody, so it must not choose what is imported.
        lacks_factory = card.factory is not None and not _names_factory(model)
        if card.task.startswith(HELD) and not is_object(task):
            check_importable(card.task, "task")
        if lacks_factory or card.sources.task not in (*TASK_METRICS, task):
            raise UserError(
                f"{path} names code of its own, which a file may not run",
                "name its class: " + either("--model MODULE:CLASS", python="model=Net")
                if lacks_factory
                else "if you trust it: "
                + either("peer predict ", python="")
                + flag("task", card.task, written=repr(card.task)),
            )
        build = model_of_tensors if card.factory is None else _own_model_of_tensors
        learned = build(
            _with_model(card, model),
            arrays,
            metadata["plan"],
            int(metadata["round"]),
            device=device,
        )
        learned._check_code(metadata, path)
        learned.candidate = metadata.get(CANDIDATE_MARK, learned.candidate)
        return learned
    except (OSError, SafetensorError, KeyError, TypeError, ValueError):
        hint = "give one, or a state directory"
        if opener := _OPENERS.get(path.suffix):
            hint += f"; a {path.suffix} file is a program, which {opener} opens"
        raise UserError(f"{path} is not a safetensors file of peer export", hint) from None


def _own_model_of_tensors(
    card: ModelCard, tensors: LocalState, plan: str, t: int, *, device: str
) -> LearnedModel:
    """Return the `model_of_tensors` of a factory that the caller has chosen. Raises UserError
    unless it has all of these tensors: its frozen weights come from the factory, but for those of
    an opaque module, whose step may have changed them."""
    with suppress(ValueError):
        learned = model_of_tensors(card, tensors, plan, t, device=device)
        frozen = {} if card.is_opaque else frozen_tensors(learned._learner)
        tied = learned._forms.tied_names()
        names = tensors.keys() - {SINGLE, *RECORDS, *tied}
        if learned._arrays().keys() == names and all(
            np.array_equal(weights, tensors[name]) for name, weights in frozen.items()
        ):
            return learned
    raise UserError(
        "the argument model makes another network than the one in this file",
        "give the one that was trained, with the same frozen weights",
    )


def _with_model(card: ModelCard, model: str | Callable[..., Any] | None) -> ModelCard:
    """Return the card with the factory `model`, or with its base where `model` says that it is.
    Raises UserError."""
    if model is not None and not isinstance(model, str):
        if card.factory is None:
            raise UserError("this model has no network of your own", "leave out the argument model")
        code = card.sources.changed(model=model)
        return replace(card, factory=code.texts.model, code=code)
    if card.factory is not None and _names_factory(model):
        # The same class in another place is called as it was.
        path = str(model).removesuffix(BARE) + BARE * card.factory.endswith(BARE)
        return replace(card, factory=path)
    if card.base is None or model is None:
        return card
    return replace(card, base=Base.of_card(card.base, model).card)


def _with_task(card: ModelCard, task: object) -> ModelCard:
    """Return the card with the caller's own `task`. An import path replaces only a task that had
    none outside its program. Raises UserError."""
    if is_object(task):
        if card.task in TASK_METRICS:
            raise UserError(f"this model has the task {card.task}", "leave out the argument task")
    elif task is None or task in TASK_METRICS or not card.task.startswith((HELD, "__main__:")):
        return card
    code = card.sources.changed(task=task)
    return replace(card, task=str(code.texts.task), code=code)


def _names_factory(model: object) -> bool:
    return model is not None and not (isinstance(model, str) and model.startswith(HUB))
