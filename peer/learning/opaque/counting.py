"""How many samples a user's loader gives in one pass.

No pass is made for that, since a loader may be endless, or count its epochs. A stream is counted
while the user's own code reads it.
"""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sized
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any, Final

from torch.utils.data import BatchSampler, DataLoader, IterableDataset

from peer.compute.seeding import seeded
from peer.learning.opaque.loaders import is_array, is_dataset, is_keyed, length_of

_MOST_PASSES: Final = 10
"""[choice] A sampler without a length is endless if it outlasts so many passes over its Dataset."""


def samples_in(loader: Any) -> int | None:
    """Return the samples of a pass over a DataLoader, a Dataset or an array; None for anything
    else. That includes a stream whose items may be batches, and one without a length."""
    if isinstance(loader, IterableDataset):
        return None
    if is_dataset(loader) or is_array(loader):
        return length_of(loader)
    dataset: Any = getattr(loader, "dataset", None)
    whole = length_of(dataset)
    if not isinstance(loader, DataLoader) or whole is None:
        return whole
    batcher: Any = loader.batch_sampler
    count = whole if isinstance(dataset, IterableDataset) else None
    if batcher is None:  # each item is a batch, and only a list of indices tells its size
        drawn = None if count else _drawn_by(loader.sampler, dataset)
        return None if drawn == length_of(loader) else drawn
    if type(batcher) is BatchSampler:
        count = count or length_of(batcher.sampler)
    if count is None:
        return _drawn_by(batcher, dataset) or whole
    return count - count % batcher.batch_size if batcher.drop_last else count


def _drawn_by(sampler: Any, dataset: Sized) -> int | None:
    """Return how many indices a copy of a sampler gives, singly or in batches."""
    most = length_of(sampler) or _MOST_PASSES * len(dataset)
    with suppress(Exception), seeded(0):  # the user's sampler raises what it likes
        draws = islice(copy.deepcopy(sampler, {id(dataset): dataset}), most)
        sizes = [len(draw) if _is_several(draw) else 1 for draw in draws]
        return sum(sizes) if length_of(sampler) or len(sizes) < most else None
    return None


def _is_several(draw: Any) -> bool:
    return isinstance(draw, list) or (is_array(draw) and draw.ndim > 0)


def samples_given(loader: Any, *, without: Any = None) -> int | None:
    """Return the samples of any form that a site may give; None if only `counting` can tell.

    Several loaders in one count together, but for the one `without`, which only validates.
    """
    if (count := samples_in(loader)) is not None or loader is None:
        return count
    if not (is_keyed(loader) or isinstance(loader, list | tuple)):
        return None
    members = _members_of(loader)
    if inner := [member for member in members if _is_loader(member)]:
        counts = [samples_given(member) for member in inner if member is not without]
        return None if None in counts else sum(filter(None, counts))
    if (mask := _mask_of(loader)) is not None:
        return int(mask.sum())
    is_one_batch = is_keyed(loader) or (isinstance(loader, tuple) and any(map(is_array, members)))
    return rows_of(loader) if is_one_batch else sum(map(rows_of, members))


def _members_of(given: Any) -> list[Any]:
    if not is_keyed(given):
        return [*given]
    return [given[key] for key in given.keys()]  # noqa: SIM118 - a graph iterates over pairs


def _is_loader(given: Any) -> bool:
    is_plain = is_array(given) or is_keyed(given) or isinstance(given, str | bytes | list | tuple)
    return is_dataset(given) or (isinstance(given, Iterable) and not is_plain)


def _mask_of(given: Any) -> Any:
    """Return the mask of the nodes that count, of a graph or of (graph, mask); None if none is."""
    mask: Any
    if is_keyed(given):
        mask = given["train_mask"] if "train_mask" in given.keys() else None  # noqa: SIM118
    else:
        mask = given[1] if len(given) == 2 and not is_array(given[0]) else None
    return mask if is_array(mask) and "bool" in str(mask.dtype) else None


def rows_of(batch: Any) -> int:
    """Return the samples of a batch: the length that most of its parts have. Among equals the last
    decides, since that is usually the label. A single sample has a label without a length."""
    if is_array(batch):
        return len(batch) if batch.ndim else 1
    if isinstance(graphs := getattr(batch, "num_graphs", None), int):
        return graphs
    if not (is_keyed(batch) or isinstance(batch, list | tuple)):
        return 1
    parts = _members_of(batch)
    if not is_keyed(batch) and all(isinstance(part, str | Mapping) for part in parts):
        return len(parts)
    lengths = [len(part) if isinstance(part, list | tuple) else rows_of(part) for part in parts]
    return Counter(reversed(lengths)).most_common(1)[0][0] if lengths else 0


def stream_in(loader: Any) -> Any:
    """Return what must be counted of a loader that has no `samples_given`."""
    return loader[0] if isinstance(loader, tuple) and loader else loader


@contextmanager
def counting(stream: Any) -> Iterator[list[int]]:
    """Yield a list that gets the samples of each pass that a block makes over a stream.

    For that time the stream has a subclass of its class, so the block gets the very object.
    """
    passes: list[int] = []
    kind: Any = type(stream)

    def counted(own: Any) -> Iterator[Any]:
        place = len(passes)
        passes.append(0)
        for batch in kind.__iter__(own):
            passes[place] += rows_of(batch)
            yield batch

    if _is_loader(stream):
        with suppress(TypeError):  # a class of C has no subclass, or its objects keep their class
            stream.__class__ = type(kind.__name__, (kind,), {"__slots__": (), "__iter__": counted})
    try:
        yield passes
    finally:
        if type(stream) is not kind:
            stream.__class__ = kind
