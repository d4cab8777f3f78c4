"""Writes a model's single network as a file that `load_state_dict` of its own class takes."""

from __future__ import annotations

import warnings
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError
from safetensors.torch import save

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.user_files import write_output
from peer.base.user_code import first_line
from peer.errors import PanmeshWarning, UserError
from peer.export.answers.origin import without_federation
from peer.export.answers.printing import beside_network
from peer.export.learned import LearnedModel
from peer.learning.idle import reminder_of
from peer.learning.learner import ATTRIBUTES
from peer.learning.modules.handing_back import scale_of_hook
from peer.learning.training.own_step.attributes import names_in
from peer.storage.model_files import beside_weights
from peer.wording import either


def write_network(learned: LearnedModel, out: Path) -> list[str]:
    """Write the `state_dict` of `learned.network()` as safetensors, and return how it differs
    from the whole model, a line for each caveat. Raises UserError."""
    card = learned.card
    if card.factory is None:
        hint = "leave out " + either("--network", python="network=True")
        raise UserError("this model has no network of your own", hint)
    with warnings.catch_warnings(action="ignore", category=PanmeshWarning):
        state = learned.network().state_dict()
    for name in names_in(learned.checkpoint.local.get(ATTRIBUTES)):
        state.pop(name, None)  # a buffer that the step has added, which a new module would refuse
    reminders = reminder_of([*learned._needed_attributes, *beside_weights(card)])
    state |= {name: torch.from_numpy(empty) for name, empty in reminders.items()}
    write_output(out, _content(state), mode=OWNER_ONLY)
    lines = []
    if lack := learned._lack_of_weights:
        lines.append(f"it has only the weights, {lack}")
    if others := beside_network(card, learned.checkpoint.local):
        lines.append(f"it answers otherwise than peer predict, which also uses {others}")
    if card.calling is not None and (scale := scale_of_hook(card.calling, card.label_scale)):
        lines.append(
            f"for the label's unit, multiply its outputs by {scale.scale} and add {scale.centre}"
        )
    if origin := without_federation(learned.candidate):
        lines.append(origin)
    if learned.network_cost is not None:
        lines.append(str(learned.network_cost))
    return lines


def _content(state: dict[str, Any]) -> bytes:
    """Return the file of a `state_dict`. Raises UserError."""
    hint = "give panmesh.load_model(STATE).network().state_dict() to torch.save"
    if not all(isinstance(value, torch.Tensor) for value in state.values()):
        raise UserError(
            "the network's state_dict has more than tensors, which safetensors cannot hold", hint
        )
    try:
        # Copies, because safetensors refuses tensors that share their memory.
        return bytes(save({name: tensor.contiguous().clone() for name, tensor in state.items()}))
    except (SafetensorError, KeyError, ValueError, RuntimeError) as error:
        cause = first_line(error)
        raise UserError(f"safetensors cannot hold a tensor of the network: {cause}", hint) from None
