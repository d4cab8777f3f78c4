"""Exports the model of a Flower app: its arrays, under their names and in their types."""

from __future__ import annotations

import io
import json
import zipfile
from pathlib import Path
from typing import NamedTuple

import numpy as np

from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.tensor_file import tensor_file
from peer.base.files.user_files import write_output
from peer.errors import UserError
from peer.export.answers.origin import chosen_in, without_federation
from peer.learning.flower.arrays import Layout
from peer.learning.flower.state_arrays import state_arrays
from peer.learning.learner import LocalState
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.generations import directory_in_use
from peer.storage.state import MODEL_CARD


class AppArrays(NamedTuple):
    """The arrays that an app exchanges, and those that it keeps in `context.state`. `candidate`
    names the network that the app's evaluation has chosen, if any."""

    of_model: LocalState
    of_state: LocalState
    candidate: str | None = None

    def caveats(self, out: Path, remedy: str) -> list[str]:
        """Say if the file `out` is the model alone, and give any `state_warning`."""
        origin = without_federation(self.candidate)
        return [*filter(None, [origin, state_warning(out, remedy) if self.of_state else ""])]


def app_arrays(state: Path, *, only_model: bool = False) -> AppArrays | None:
    """Return the arrays that a state has in use, in the app's order; None if it is of no app.

    With `only_model`, `context.state` is not read. Raises StateError.
    """
    if not state.is_dir():
        return None
    folder = directory_in_use(state, says_so=True)
    checkpoint = None if (folder / MODEL_CARD).exists() else usable_checkpoint(folder)
    if checkpoint is None or (layout := Layout.stored_in(checkpoint.local)) is None:
        return None
    of_model = layout.arrays(checkpoint.exported, checkpoint.local)
    of_state = {} if only_model else state_arrays(checkpoint.local, layout)
    return AppArrays(of_model, of_state, chosen_in(checkpoint.local))


def state_warning(out: Path, remedy: str) -> str:
    """Say that the file `out` holds `context.state`, and that the option `remedy` leaves it out."""
    return (
        f"{out} holds the arrays of the app's context.state, as state/RECORD/NAME, and they may "
        f"have samples; {remedy} leaves them out, but the app's scores may rest on them"
    )


def write_arrays(found: AppArrays, out: Path, form: str | None) -> str:
    """Write an app's arrays as safetensors or npz, and return which. Raises UserError.

    An npz file keeps their order. In safetensors, the metadata `order` has it as a JSON list.
    """
    arrays = found.of_model | found.of_state
    form = form or out.suffix.removeprefix(".")
    content = io.BytesIO()
    if form == "safetensors":
        content.writelines(tensor_file(arrays, {"order": json.dumps([*arrays])}))
    elif form == "npz":
        # `np.savez` would take an array named file for its own argument.
        with zipfile.ZipFile(content, "w") as archive:
            for name, array in arrays.items():
                with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                    np.save(member, array)
    else:
        raise UserError(
            "the model of a Flower app is exported as arrays", "name a .safetensors or .npz file"
        )
    write_output(out, content.getvalue(), mode=OWNER_ONLY)
    return form
