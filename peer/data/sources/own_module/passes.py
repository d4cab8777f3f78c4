"""Loaders whose batches can only be had by iterating them.

Of a plain DataLoader, the Dataset, the sampler and `collate_fn` tell everything. That is not so for
a subclass that prepares its batches, for a list of batches, or for a class of the user's own.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from torch.utils import data as torch_data

from peer.compute.seeding import generators_left, seeded
from peer.data.sources.loader_forms import is_iterable_of_batches
from peer.data.sources.own_module.digests import digest_of

_COMPARED: Final = 32
"""[choice] Batches of a subclass of DataLoader that are compared with those of its base class."""


def must_be_iterated(given: Any) -> bool:
    """Tell whether a loader's batches are not simply its Dataset's samples, collated. Raises
    whatever the user's code raises."""
    if not isinstance(given, torch_data.DataLoader):
        return is_iterable_of_batches(given)
    with seeded(0):
        return _fetches_batches(given) or _needs_workers(given) or _prepares_batches(given)


def one_pass(loader: Any) -> Iterator[Any]:
    """Yield the batches of a loader, and leave a DataLoader as it was."""
    is_of_torch = isinstance(loader, torch_data.DataLoader)
    with generators_left(loader):
        yield from copy.copy(loader) if is_of_torch else loader


def has_own_iter(loader: Any) -> bool:
    """Tell whether the class of a DataLoader has replaced its `__iter__`."""
    return type(loader).__iter__ is not torch_data.DataLoader.__iter__


def has_getitems(dataset: Any) -> bool:
    """Tell whether torch fetches a Dataset's samples by other code than `__getitem__`."""
    while type(dataset) is torch_data.Subset:
        dataset = dataset.dataset
    return callable(getattr(dataset, "__getitems__", None))


def _has_numbered_samples(loader: Any) -> bool:
    is_stream = isinstance(loader.dataset, torch_data.IterableDataset)
    return not is_stream and len(loader.dataset) > 0


def _fetches_batches(loader: Any) -> bool:
    """Tell whether `__getitems__` returns a whole batch in place of a list of samples."""
    if loader.batch_sampler is None or not has_getitems(loader.dataset):
        return False
    if not _has_numbered_samples(loader):
        return False
    for count in (1, 2):
        fetched = loader.dataset.__getitems__([0] * count)
        if not isinstance(fetched, list) or len(fetched) != count:
            return True
    return False


def _needs_workers(loader: Any) -> bool:
    """Tell whether the Dataset fails unless `worker_init_fn` has run, as to open a file."""
    if not (loader.num_workers and loader.worker_init_fn and _has_numbered_samples(loader)):
        return False
    try:
        loader.dataset[0]
    except Exception:  # the workers raise it again, unless they were what it lacked
        return True
    return False


def _prepares_batches(loader: Any) -> bool:
    """Tell whether a subclass changes the batches. One that only shows its progress does not."""
    if not has_own_iter(loader):
        return False
    plain = object.__new__(torch_data.DataLoader)
    vars(plain).update(vars(loader))
    return _first_digests(loader) != _first_digests(plain)


def _first_digests(loader: Any) -> list[bytes]:
    with seeded(0), generators_left(loader):
        return [*map(digest_of, islice(copy.copy(loader), _COMPARED))]


def as_plain_loader(given: Any) -> Any:
    """Return a Dataset or a DataLoader whose Dataset tells everything. Raises whatever the user's
    code raises."""
    if not must_be_iterated(given):
        return given
    return torch_data.DataLoader(_BatchStream(given), batch_size=None)


class _BatchStream(torch_data.IterableDataset[Any]):
    """The batches of any `loader` as a Dataset, with the names of its classes."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader
        self.classes = getattr(getattr(loader, "dataset", None), "classes", None)

    def __iter__(self) -> Iterator[Any]:
        return one_pass(self._loader)
