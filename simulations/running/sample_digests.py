"""Reads the samples that a fingerprint cannot see: those of a function, a Dataset or a stream, any
of which may open files by itself."""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, Final

import xxhash

from peer.base.sources import Sources, is_object
from peer.base.user_code import import_data_function, takes
from peer.data.sources.loader_forms import is_iterable_of_batches, is_torch_data
from simulations.running.own_parts import data_function

_MOST_BATCHES: Final = 1_000_000
"""[choice] A stream with more counts as endless."""


def samples_digest(sources: Sources, sites: int) -> str | None:
    """Return hex digits of all such samples of so many sites; "" if the data have none, and None if
    they cannot be read."""
    path = data_function(sources)
    if path is None and not is_object(sources.data):
        return ""
    from peer.compute.seeding import seeded  # it imports torch
    from peer.data.sources.own_module.digests import digest_of

    digest, count = xxhash.xxh3_128(), 0
    try:
        with seeded(0):
            if path is None and not callable(sources.data):
                samples = _samples_in(sources.data, is_seen=True)
            else:
                samples = _samples_in([*_results(path or sources.data, sites)], is_seen=False)
            for sample in samples:
                digest.update(digest_of(sample))
                count += 1
    except Exception:  # the user's code raises what it likes, and the run will report that
        return None
    return digest.hexdigest() if count else ""


def _results(function: Any, sites: int) -> Iterator[Any]:
    """Yield what a data function or its import path gives, once for all sites or for each."""
    for index in range(sites):
        own = function
        if isinstance(function, str):
            own = import_data_function(function.replace("{index}", str(index)))
        yield own() if takes(own, 0) else own(index)
        if takes(own, 0) and "{index}" not in str(function):
            return


def _samples_in(data: Any, *, is_seen: bool) -> Iterator[Any]:
    """If the data are `is_seen` by a fingerprint, what they hold in memory is left out."""
    from torch.utils import data as torch_data

    if isinstance(data, Mapping | list | tuple):
        for member in data.values() if isinstance(data, Mapping) else data:
            yield from _samples_in(member, is_seen=is_seen)
    elif isinstance(data, torch_data.DataLoader):
        yield from _samples_in(data.dataset, is_seen=is_seen)
        yield from () if is_seen else [getattr(data.sampler, "indices", None)]
    elif type(data) is torch_data.TensorDataset:
        yield from () if is_seen else data.tensors
    elif type(data) is torch_data.Subset and type(data.dataset) is torch_data.TensorDataset:
        yield from () if is_seen else (*data.dataset.tensors, data.indices)
    elif isinstance(data, torch_data.IterableDataset) or is_iterable_of_batches(data):
        batches = iter(copy.deepcopy(data))  # a stream may count its passes
        yield from islice(batches, _MOST_BATCHES)
        if next(batches, None) is not None:
            raise OverflowError
    elif is_torch_data(data):
        yield from (data[number] for number in range(len(data)))
    elif not is_seen:
        yield data.to_numpy().tolist() if hasattr(data, "columns") else data
