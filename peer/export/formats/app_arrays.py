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
from peer.learning.learner import APP_CONTEXT, LocalState
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.generations import directory_in_use
from peer.storage.state import MODEL_CARD
from peer.wording import flag


class AppArrays(NamedTuple):
    """The arrays that an app exchanges, and those that it keeps in `context.state`. `lacks_state`
    says that it keeps some, which were not asked for. `candidate`
    names the network that the app's evaluation has chosen, if any."""

    of_model: LocalState
    of_state: LocalState
    candidate: str | None = None
    lacks_state: bool = False

    def caveats(self, out: Path) -> list[str]:
        """Say if the file `out` is the model alone, and what has become of `context.state`."""
        said = [without_federation(self.candidate)]
        if self.of_state:
            said.append(f"{out} holds the app's context.state, which may have samples")
        if self.lacks_state:
            said.append(
                f"{out} lacks the arrays in the app's context.state, which may be samples; if they "
                "are personal layers, give " + flag("with_state", True)
            )
        return [*filter(None, said)]


def app_arrays(state: Path, *, with_state: bool = False) -> AppArrays | None:
    """Return the arrays that a state has in use, in the app's order; None if it is of no app.

    `context.state` is read only `with_state`. Raises StateError.
    """
    if not state.is_dir():
        return None
    folder = directory_in_use(state, says_so=True)
    checkpoint = None if (folder / MODEL_CARD).exists() else usable_checkpoint(folder)
    if checkpoint is None or (layout := Layout.stored_in(checkpoint.local)) is None:
        return None
    of_model = layout.arrays(checkpoint.exported, checkpoint.local)
    of_state = state_arrays(checkpoint.local, layout) if with_state else {}
    # Without Flower, the serialised state shows its arrays by the name of their format.
    lacks_state = not with_state and b"numpy.ndarray" in checkpoint.local[APP_CONTEXT].tobytes()
    return AppArrays(of_model, of_state, chosen_in(checkpoint.local), lacks_state)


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
