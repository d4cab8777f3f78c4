"""The model that a federation starts from: the network of an export, and its card.

The card fixes the encoding, so that inputs mean to the new federation what they meant to the
model. The export's prior and the other parts of its blend are left out: they belong to one site,
and its trees may hold that site's rows. So may the attributes that a step has set on the module.
"""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final, NamedTuple

from safetensors import SafetensorError

from peer.base.files.tensor_file import tensor_file
from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard, card_for_others, card_text, read_card
from peer.errors import UserError
from peer.learning.learner import ATTRIBUTES, FINAL, STEP, LocalState, in_real_numbers
from peer.learning.task_check import task_kind
from peer.plan import Plan
from peer.storage.model_files import read_model_file
from peer.storage.run_directory import MAX_START, START

_HINT: Final = "peer export --out model.safetensors writes one"


class Start(NamedTuple):
    """The tensors of w_0 by name, and their card."""

    tensors: LocalState
    card: ModelCard

    @classmethod
    def of(cls, export: Path) -> Start:
        """Return the start in a safetensors export. Raises UserError."""
        if not export.is_file():
            raise UserError(f"there is no file {export}", _HINT)
        if export.stat().st_size > MAX_START:
            raise UserError(f"{export} has over {MAX_START >> 30} GiB: too large to start from")
        try:
            stored, metadata = read_model_file(export)
            card = card_for_others(read_card(metadata["card"], export))
            weights = {n: own for n, own in stored.items() if not n.startswith((FINAL, STEP))}
            tensors = in_real_numbers(weights)
        except (OSError, SafetensorError, KeyError, TypeError, ValueError):
            raise UserError(f"{export} is not a safetensors file of peer export", _HINT) from None
        if ATTRIBUTES in stored:
            warn_once(
                f"the federation starts from the weights of {export} alone: what a training step "
                "has set on the module belongs to one site, and each site's step sets it anew"
            )
        return cls(tensors, card)

    def check(self, plan: Plan) -> None:
        """Raise UserError when a plan asks for another task, model or classes than the start's."""
        card, names = self.card, plan.class_names
        for what, own, wanted in (
            ("task", task_kind(card.task), plan.task.kind),
            ("model", card.model, plan.model),
            ("classes", ", ".join(card.schema.class_names or ()), names and ", ".join(names)),
        ):
            if wanted not in (None, own):
                raise UserError(
                    f"the model to start from has the {what} {own}, and the plan {wanted}",
                    f"keep its {what}, or leave out --start-from; for a federation that exists "
                    "already, bootstrap change keeps the members",
                )

    def content(self) -> bytes:
        """Return the file that the devices get."""
        return b"".join(tensor_file(self.tensors, {"card": card_text(self.card)}))


def stored_start(state: Path, digest: str) -> Start | None:
    """Return the start in a state directory; None unless it is there and has this digest."""
    try:
        with (state / START).open("rb") as file:
            found = hashlib.file_digest(file, "sha256").hexdigest()
    except FileNotFoundError:
        return None
    return Start.of(state / START) if found.startswith(digest) else None
