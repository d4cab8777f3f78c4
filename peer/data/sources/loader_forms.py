"""Tells loaders and Datasets from other data, without importing torch."""

from __future__ import annotations

import sys
import zlib
from collections.abc import Iterable, Iterator, Mapping, MappingView, Sequence, Set
from contextlib import AbstractContextManager
from typing import Any

from peer.data.sources.tabular import is_frame
from peer.errors import UserError


def loaders_in(site: Any) -> tuple[Any, ...]:
    """Return the one, two or three loaders or Datasets of a site; none if it has other data.

    Raises UserError for loaders that cannot be used.
    """
    is_several = isinstance(site, tuple | list) and not is_iterable_of_batches(site)
    parts = tuple(site) if is_several else (site,)
    if any(isinstance(part, Iterator) and not is_torch_data(part) for part in parts[:3]):
        raise UserError(
            "data: a loader is an iterator, which gives only one pass",
            "give a list, or an object whose __iter__ begins anew",
        )
    are_loaders = (is_torch_data(part) or is_iterable_of_batches(part) for part in parts)
    if len(parts) > 3 or not all(are_loaders):
        return ()
    if len(parts) == 3 and any(have_same_samples(parts[1], other) for other in parts[::2]):
        raise UserError(
            "data: the validation loader also trains or tests, so it cannot choose a model",
            "give (train, test), or other samples to validate",
        )
    return parts


def seeded_for_data(function: Any, *arguments: int) -> AbstractContextManager[None]:
    """Seed the global generators for a call of a data function, so that a random split repeats in
    every call and process. Each site's number, as in `loaders(3)`, has draws of its own."""
    from peer.compute.seeding import seeded  # it imports torch

    numbers = [own for own in (*getattr(function, "args", ()), *arguments) if type(own) is int]
    return seeded(zlib.crc32(str(numbers).encode()))


def have_same_samples(first: Any, second: Any) -> bool:
    """Tell whether two loaders are one object, or plain DataLoaders of all of one Dataset."""
    if first is second:
        return True
    if not (_takes_all_samples(first) and _takes_all_samples(second)):
        return False
    return first.dataset is second.dataset and first.collate_fn is second.collate_fn


def _takes_all_samples(loader: Any) -> bool:
    module = sys.modules.get("torch.utils.data")
    if module is None or type(loader) is not module.DataLoader:
        return False
    sampler = getattr(loader.batch_sampler, "sampler", None)
    return type(sampler) in (module.SequentialSampler, module.RandomSampler)


def is_iterable_of_batches(given: Any) -> bool:
    """Tell whether it is a list of batches, or any other loader that is not torch's."""
    if isinstance(given, list):
        return bool(given) and _is_batch(given[0])
    is_plain = isinstance(given, Sequence | Mapping | MappingView | Set | Iterator)
    is_array = hasattr(given, "__array__") or hasattr(given, "toarray") or is_frame(given)
    return isinstance(given, Iterable) and not (is_plain or is_array or is_torch_data(given))


def _is_batch(item: Any) -> bool:
    """Tell whether a member of a list is a tuple or a dict with a tensor. One with arrays may be a
    site's (x, y)."""
    if not isinstance(item, tuple | list | Mapping):
        return False
    parts = item.values() if isinstance(item, Mapping) else item
    return any(hasattr(part, "detach") or _is_batch_by_name(part) for part in parts)


def _is_batch_by_name(part: Any) -> bool:
    return isinstance(part, Mapping) and _is_batch(part)


def is_torch_data(given: Any) -> bool:
    """Tell whether it is a DataLoader, or has samples by number as a Dataset does, and is no
    array."""
    module = sys.modules.get("torch.utils.data")
    if module is not None and isinstance(given, module.Dataset | module.DataLoader):
        return True
    plain = isinstance(given, Sequence | Mapping) or is_frame(given)
    plain = plain or hasattr(given, "__array__") or hasattr(given, "toarray")
    return hasattr(given, "__getitem__") and hasattr(given, "__len__") and not plain
