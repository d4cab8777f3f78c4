"""The loaders that `evaluate` gets where panmesh has read the samples, and trains on them."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import DataLoader

from peer.base.logs import warn_once
from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array
from peer.data.dataset.lazy_rows import Indices, makes_batches, unread
from peer.data.dataset.partition import PeerData
from peer.data.sources.own_module.scan import Scan
from peer.learning.ending.model_alone import HELD_SHARE
from peer.learning.modules.calling import unpacked
from peer.learning.opaque.loaders import Loaders
from peer.learning.training.loader_inputs import LoaderInputs, TrainingBatches
from peer.learning.training.schedule import held_out, validation
from peer.plan import Plan


def divided(
    plan: Plan, index: int, data: PeerData, device: torch.device, *, is_as_given: bool
) -> tuple[Indices, Loaders]:
    """Return the samples that peer `index` trains on, and its loaders.

    If the data are `is_as_given` by a site, and have a test loader, `evaluate` gets the site's own
    loaders. Otherwise the samples are held out for good by which the plan compares networks.
    """
    train = np.arange(len(data.without_validation().train_y))
    loader = partial(_loader, data, size=plan.training.batch, device=device)
    if data.held is not None:
        sides = (data.train_x, data.train_y), data.held, (data.test_x, data.test_y)
        return train, Loaders(*(loader(x, y) for x, y in sides))
    if is_as_given and (given := _given_loaders(data, device)):
        return train, given
    held = validation(plan, index, len(train), data.ties)
    if not len(held):
        held = held_out(plan, index, len(train), data.ties)
    train = np.setdiff1d(train, held)
    return train, Loaders(
        loader(data.train_x[train], data.train_y[train]),
        loader(data.train_x[np.sort(held)], data.train_y[np.sort(held)]),
        loader(data.test_x, data.test_y),
    )


def held_for_trial(
    plan: Plan, index: int, data: PeerData, device: torch.device
) -> tuple[Indices, DataLoader[Any] | None]:
    """Return the samples that the trial track of `peer.learning.ending.training` trains on, and
    a loader of the others; None if there are too few."""
    count = len(data.train_y)
    order = generator(plan.seed, Purpose.VALIDATION, index=index).permutation(count)
    held = np.sort(order[: round(HELD_SHARE * count)])
    x, y = data.train_x[held], data.train_y[held]
    loader = _loader(data, x, y, size=plan.training.batch, device=device)
    return np.setdiff1d(np.arange(count), held), loader


def only_training(data: PeerData, rows: Indices) -> PeerData:
    """Return the data with only some of their training samples."""
    data = replace(data.without_validation(), validation=None)
    if len(rows) == len(data.train_y):
        return data
    unit = None if data.train_unit is None else data.train_unit[rows]
    return replace(data, train_x=data.train_x[rows], train_y=data.train_y[rows], train_unit=unit)


def _given_loaders(data: PeerData, device: torch.device) -> Loaders | None:
    """Return the DataLoaders that a site has given, if they are what its model is trained for."""
    train, validating, test = (_batches(data, *side, device) for side in _sides(data))
    if train is None or test is None or train.scan is test.scan:
        return None
    loaders = Loaders(_users(train.scan), validating and _users(validating.scan), _users(test.scan))
    if loaders.train is None or loaders.test is None or (validating and loaders.validation is None):
        return None
    if any(own and own.renumbers for own in (train, validating, test)):
        warn_once(
            "the federation numbers the classes differently than this site's loaders do, so "
            "evaluate gets their samples in another loader, with the federation's numbers"
        )
        return None
    return loaders


def _sides(data: PeerData) -> list[tuple[Array, Array]]:
    x, y = data.train_x, data.train_y
    count = len(data.without_validation().train_y)
    return [(x[:count], y[:count]), (x[count:], y[count:]), (data.test_x, data.test_y)]


def _users(scan: Scan) -> Any:
    return scan.loader.given if scan.loader.is_loader else None


def _batches(data: PeerData, x: Array, y: Array, device: torch.device) -> TrainingBatches | None:
    """Return what makes the user's batches of some samples; None unless they are of one loader."""
    if not (rows := unread(x)) or not makes_batches(x) or data.calling is None:
        return None
    inputs = LoaderInputs(rows, data.calling, device)
    return TrainingBatches(inputs, y, data.target) if len([*inputs.runs()]) == 1 else None


def _loader(
    data: PeerData, x: Array, y: Array, *, size: int, device: torch.device
) -> DataLoader[Any] | None:
    """Return a loader of the inputs [m, ...] with these labels; None without any."""
    if not len(y):
        return None
    rows: Any = range(len(y))
    if (batches := _batches(data, x, y, device)) is None:
        return DataLoader(rows, size, collate_fn=partial(_plain_batch, data, x, y, device))
    scan = batches.scan
    size = 1 if scan.is_apart else max(size, scan.loader.batch_size or 1)
    return DataLoader(rows, size, collate_fn=partial(_users_batch, batches))


def _users_batch(batches: TrainingBatches, rows: list[int]) -> Any:
    return batches.read(np.array(rows), draw=0)[0].whole


def _plain_batch(
    data: PeerData, x: Array, y: Array, device: torch.device, rows: list[int]
) -> list[Tensor]:
    """Return [inputs, labels] as the network takes and gives them. Numbers are a column [m, 1]."""
    chosen = np.array(rows)
    inputs = torch.from_numpy(np.asarray(x[chosen])).to(device)
    labels = torch.from_numpy(y[chosen]).to(device)
    if labels.is_floating_point() and labels.ndim == 1:
        labels = labels[:, None]
    if data.target is not None and data.calling is not None and data.calling.inputs:
        labels = labels * data.target.scale + data.target.centre
    return [*(unpacked(inputs, data.fields).values() if data.fields else [inputs]), labels]
