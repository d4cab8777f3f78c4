"""Use of a peer's model: export to a file, and predictions.

Both need the state directory only: the newest checkpoint has the weights, `model.json` the
structure. A safetensors export holds both, too. Training data are not needed.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from peer.base.files.user_files import user_path
from peer.compute.surroundings import plain_torch
from peer.errors import PanmeshWarning, UserError
from peer.export.formats.app_arrays import app_arrays, write_arrays
from peer.export.formats.endings import FORMATS, format_of
from peer.export.inputs.kind import kind_of
from peer.export.inputs.table_tools import Given
from peer.export.learned import LearnedModel, _unpickled
from peer.export.loading import model_in, model_of_export
from peer.export.python_terms import in_python_terms
from peer.learning.training.tasks import Task
from peer.storage.generations import directory_in_use, warn_if_unfinished
from peer.wording import for_python

# Stored pickles name `_unpickled` as a function of this module.
__all__ = [
    "FORMATS", "LearnedModel", "_unpickled", "export_model", "load_model", "predict_file",
    "read_model",
]  # fmt: skip


def load_model(
    state: Path | str,
    *,
    task: str | Task | type[Task] | None = None,
    model: str | Callable[..., Any] | None = None,
    threshold: float | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Return the model that a state directory has in use, or that of a safetensors export.

    A device that goes on learning replaces this model at each renewal. An export's custom task is
    imported only if `task` names it. `model` says where a pretrained base is: hf:FOLDER, or hf:NAME
    to allow its download. For a network of your own, it is the class or function that made it,
    which an export cannot be loaded without. Of two classes, the second one is the answer from the
    probability `threshold` on, which replaces the one that an export has stored.

    A `task` of your own may be given as its object or class. The network computes on `device`,
    which is cpu, cuda, mps or auto.

    Raises UserError when there is no model, when the threshold does not fit it, and when its module
    computes other outputs than the code that it was trained with. Raises StateError when the model
    is damaged.

    Examples:
        >>> import pandas as pd
        >>> from panmesh import load_model
        >>> estimator = load_model("state").estimator()
        >>> estimator.predict_proba(pd.read_csv("new.csv")).shape
        (5, 2)
    """
    with in_python_terms():
        return read_model(state, task=task, model=model, threshold=threshold, device=device)


@plain_torch()
def read_model(
    state: Path | str,
    *,
    task: str | Task | type[Task] | None = None,
    model: str | Callable[..., Any] | None = None,
    threshold: float | None = None,
    device: str = "cpu",
) -> LearnedModel:
    """Do what `load_model` does for a command, whose errors name its flags."""
    state = user_path(state)
    if state.is_file():
        return model_of_export(state, task, model, device).with_threshold(threshold)
    folder = directory_in_use(state, says_so=True)
    learned = model_in(folder, task=task, model=model, device=device)
    if not learned.is_made_alone:
        warn_if_unfinished(folder, learned.checkpoint.t)
    return learned.with_threshold(threshold)


def export_model(
    state: Path | str,
    out: Path | str,
    form: str | None = None,
    *,
    device: str = "cpu",
    network: bool = False,
    with_state: bool = False,
) -> str:
    """Write the model of a state directory to `out`; return the format, by the ending if not given.

    The network is built on `device`. A Flower app's arrays go to safetensors or npz. Its
    `context.state`, and what a step has left on a module that no prediction reads, may be samples.
    They are written only `with_state`.

    `network` does what `peer export --network` does. Of your own module, it writes one network as
    safetensors, for its `load_state_dict`, and a PanmeshWarning says how that differs from the
    whole model. It changes nothing for a Flower app, and any other model refuses it.

    Raises UserError.

    Examples:
        >>> from panmesh import export_model
        >>> export_model("state", "model.safetensors")
        'safetensors'
    """
    out = user_path(out)
    if (arrays := app_arrays(user_path(state), with_state=with_state)) is not None:
        chosen = write_arrays(arrays, out, form)
        for caveat in arrays.caveats(out):
            # Not `warn_once`: each file needs its own warning, also after the training has warned.
            warnings.warn(for_python(caveat, ["with_state"]), PanmeshWarning, stacklevel=2)
        return chosen
    if network:
        if caveats := _export_network(state, out, form, device, with_state=with_state):
            warnings.warn(f"{out}: {'; '.join(caveats)}", PanmeshWarning, stacklevel=2)
        return "safetensors"
    if out.suffix:  # a mistake here is told before a large model is loaded
        format_of(out, form)
    learned = load_model(state, device=device)
    chosen = format_of(out, form, adapter=learned.has_adapter)
    learned.export(out, chosen, with_state=with_state)
    return chosen


def _export_network(
    state: Path | str, out: Path, form: str | None, device: str, *, with_state: bool
) -> list[str]:
    """Write the single network of a state's model, and return its caveats. Raises UserError."""
    from peer.export.network_file import write_network

    with in_python_terms():
        if (form or FORMATS.get(out.suffix)) != "safetensors":
            raise UserError(
                "network=True writes only the weights of this site's network",
                "name a .safetensors file",
            )
        learned = read_model(state, device=device)
        return write_network(learned if with_state else learned.without_idle(), out)


def predict_file(
    state: Path | str, file: Path | str, *, label: str | None = None, omit: Sequence[str] = ()
) -> list[str]:
    """Return the predicted class of each sample in a file: npz (key x), a table, an image or
    a text.

    Of a table, `label` and `omit` are columns to leave out, beside those that the training left
    out. Raises UserError.
    """
    model = load_model(state)
    inputs = kind_of(model.card).of_file(user_path(file), Given(label, omit))
    return model.labels(model.classes_of(inputs))
