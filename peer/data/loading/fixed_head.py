"""Finds how many classes a user's module has room for, where no reader has tried that module.

That is so for all inputs that panmesh makes itself, as of images and tables.
"""

from __future__ import annotations

from dataclasses import replace

from peer.base.user_code import user_code_errors
from peer.data.dataset.classes import MAX_CLASSES, with_spare_outputs
from peer.data.dataset.dataset import Dataset
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.plan.catalog import CUSTOM


def room_in_module(reading: Reading, shape: tuple[int, ...], count: int) -> int:
    """Return how many classes a device's model has, if it is built for `count` of them and for
    inputs of a `shape`. Only a user's module can have another number."""
    plan = reading.plan
    request = reading.request
    if plan.model != CUSTOM or request.sources.model is None or request.pretrained:
        return count
    if plan.task.kind == CUSTOM or plan.has_noise:
        return count
    try:
        room = _count_outputs(reading, shape, count)
    except UserError:  # the learner's trial says what is wrong with the module
        return count
    # Where no class may be left out, that trial also refuses a head that is too narrow.
    return room if request.classes.may_grow else max(room, count)


def with_spare_classes(dataset: Dataset, reading: Reading) -> Dataset:
    """Return a growing table's data set with a class for each output of a wider head."""
    classes = reading.request.classes
    if not classes.may_grow or classes.count is not None or reading.card is not None:
        return dataset
    room = max(dataset.classes, room_in_module(reading, dataset.shape, dataset.classes))
    names = dataset.class_names and with_spare_outputs(dataset.class_names, room)
    return replace(dataset, classes=room, class_names=names)


def _count_outputs(reading: Reading, shape: tuple[int, ...], count: int) -> int:
    """Run two blank inputs through a new module. Raises UserError."""
    import torch

    from peer.compute.device import find_device
    from peer.compute.factories import instantiate, load_factory
    from peer.compute.frozen_base import placed
    from peer.compute.seeding import seeded
    from peer.data.sources.own_module.batches import logits_of, network_in

    request = reading.request
    device = find_device(request.device)
    module = instantiate(load_factory(request.sources.model), shape, count, request.seed)
    with seeded(0), torch.no_grad(), user_code_errors("the model failed in evaluation"):
        network = network_in(placed(module.float(), device).eval())
        logits = logits_of(network(torch.zeros(2, *shape, device=device)))
    if not isinstance(logits, torch.Tensor) or logits.ndim > 2 or logits.shape[:1] != (2,):
        return count
    # A single logit tells two classes apart.
    return min(max(2, logits[0].numel()), MAX_CLASSES)
