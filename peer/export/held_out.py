"""The rows that a peer has held out for testing, found again in its data.

A state stores no rows, only a hash of each. Nothing here takes the state's lock or writes to it.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.splits import keep_sides, keys_of
from peer.data.loading.loading import read_data
from peer.data.loading.plain_split import settled_sides
from peer.errors import UserError
from peer.export.answers.printing import class_labels
from peer.export.inputs.kind import Places, RawRows, kind_of
from peer.export.model import LearnedModel, load_model
from peer.learning.training.tasks import task_of
from peer.storage.generations import directory_in_use
from peer.storage.remembered import Remembered
from peer.storage.run_directory import read_plan
from peer.storage.state import SIDES, stored_sides
from peer.wording import flag


class HeldOut(NamedTuple):
    """A peer's data, of which `dataset` tests on the held-out samples alone.

    `gone` counts the held-out samples that the data no longer have, and `new` the samples that the
    peer has not seen. `raw` has the same samples as their file has them, if the kind of data can
    tell that.
    """

    dataset: Dataset
    gone: int
    new: int
    raw: RawRows | None = None


def held_out(
    state: Path | str, data: Path | str | None = None, *, device: str = "cpu"
) -> tuple[Any, Any]:
    """Return the rows that a peer has never trained on, and their labels, for scikit-learn.

    The rows are a pandas data frame [m, columns] with the names, order and units of the site's own
    table, as `load_model(state).estimator()` takes them. Its index counts the table's rows from 0.
    The labels are a series [m] in the federation's words and unit, as the predictions are.

    `data` is what `--data` takes; by default, the data that the peer was last started with. Rows
    that were added or changed since the peer read them are left out. The peer may be running.
    `device` is that of `load_model`.

    Raises UserError without pandas, without a model, for other data than a table, and when the
    table has none of the held-out rows.

    Examples:
        >>> from panmesh import held_out, load_model
        >>> X, y = held_out("state", data="mine.csv")
        >>> list(X.columns), y.name
        (['age', 'temp', 'sex'], 'diagnosis')
        >>> accuracy = load_model("state").estimator().score(X, y)
    """
    try:
        import pandas as pd
    except ImportError:
        raise UserError("held_out returns a data frame of pandas", "pip install pandas") from None
    folder = directory_in_use(user_path(state))
    model = load_model(folder, device=device)
    card = model.card
    _check_not_opaque(model)
    if data is None and Remembered.of(folder).data is None and stored_sides(folder) is not None:
        raise UserError(f"{folder} does not remember its data", 'name them with data="FILE"')
    found = find_held_out(folder, model, None if data is None else str(data))
    raw = found.raw
    if raw is None or raw.columns is None or len(card.labels) != 1:
        raise UserError(f"the model in {state} is not of a table with one label")
    if found.gone:
        warn_once(f"{found.gone:,} of the held-out rows are no longer in the table")
    rows = raw.site.test
    if task_of(card.sources.task).targets == "classes":
        labels = class_labels(card)[found.dataset.test_y]
    else:
        labels = raw.site.labels.values[rows, 0]
    return pd.DataFrame(raw.columns, rows), pd.Series(labels, rows, name=card.labels[0])


def find_held_out(folder: Path, model: LearnedModel, data: str | None) -> HeldOut:
    """Read the data of the `model` in a folder as its peer does, and warn of what is odd in them.

    Raises UserError when they are not known, cannot be read, or have no held-out sample.
    """
    _check_not_opaque(model)
    card, sides = model.card, stored_sides(folder)
    if sides is None:
        raise UserError(
            f"{folder} has no whole {SIDES}, which says what was held out",
            "a peer writes it when it starts with data of its own",
        )
    if (spec := data or Remembered.of(folder).data) is None:
        raise UserError(f"{folder} does not remember its data", "name them with " + flag("data"))
    sources = card.sources.changed(data=spec)
    if card.base is not None:
        sources = sources.changed(model=f"hf:{card.base.folder or card.base.name}")
    local = read_data(
        spec,
        read_plan(folder),
        task_of(sources.task).targets,
        index=model.checkpoint.index,
        card=card,
        sources=sources,
        device=model.device,
    )
    fresh = local.dataset()
    sides = settled_sides(local, sides) or sides
    keys = np.concatenate(keys_of(fresh))
    # The peer's own rule sorts the samples to their sides, and carries their places along.
    places = np.split(np.arange(len(keys)), [len(fresh.train_y)])
    dataset, _ = keep_sides(replace(fresh, train_group=places[0], test_group=places[1]), sides)
    assert dataset.train_group is not None and dataset.test_group is not None
    if not (known := _among(keys[dataset.test_group], sides.test)).any():
        raise UserError(
            f"{local.name} has none of the {len(sides.test):,} rows that {folder} has held out",
            "give the data that the peer has learned from, with the same options",
        )
    train, test = dataset.train_group, dataset.test_group[known]
    chosen = np.flatnonzero(known)
    dataset = replace(dataset, test_x=dataset.test_x[chosen], test_y=dataset.test_y[chosen])
    if dataset.test_unit is not None:
        dataset = replace(dataset, test_unit=dataset.test_unit[chosen])
    new = int((~_among(keys, np.concatenate(sides))).sum())
    raw = kind_of(card).raw_rows(local, Places(train, test, len(keys)))
    return HeldOut(dataset, len(sides.test) - len(test), new, raw)


def _check_not_opaque(model: LearnedModel) -> None:
    if model.card.is_opaque:
        raise UserError(
            "panmesh holds out nothing of your own loaders, and looks into none of their batches",
            "give network() and your test loader to your evaluate",
        )


def _among(keys: Array, stored: Array) -> Array:
    """Return which keys [m] are `stored`; of equal ones, no more than are stored."""
    order, stored = keys.argsort(kind="stable"), np.sort(stored)
    copy = np.empty(len(keys), dtype=np.int64)
    copy[order] = np.arange(len(keys)) - np.searchsorted(keys[order], keys[order])
    return np.asarray(copy < stored.searchsorted(keys, "right") - stored.searchsorted(keys))
