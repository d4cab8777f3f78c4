"""The data sets that a plan can name: digits, MNIST, Fashion-MNIST and CIFAR-10."""

from __future__ import annotations

import gzip
import importlib.util
import io
import math
import os
import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, TypeVar

import numpy as np
import numpy.typing as npt

from peer.base.files.cache import cache_folder, derived_file
from peer.base.files.environment import DATASETS
from peer.base.files.user_files import user_path
from peer.base.rng import Purpose, generator
from peer.data.dataset.classes import renumbered
from peer.data.dataset.dataset import Samples
from peer.data.dataset.splits import stratified
from peer.data.sources.downloads import fetch_hint
from peer.data.sources.plain_pickle import RefusedPickleError, read_plain_pickle
from peer.data.sources.spec import Request
from peer.errors import UserError, pip_install

Bytes = npt.NDArray[np.uint8]
_Found = TypeVar("_Found")


def read_digits(request: Request) -> Samples:
    """scikit-learn's 1,797 digits of 8 x 8, read from its package without importing it (76 MB)."""
    if request.argument:
        raise UserError("digits takes no folder: it comes with scikit-learn")
    package = importlib.util.find_spec("sklearn")
    if package is None or not package.submodule_search_locations:
        raise UserError("digits needs scikit-learn", pip_install("scikit-learn"))
    path = Path(package.submodule_search_locations[0], "datasets", "data", "digits.csv.gz")
    try:
        table = np.loadtxt(io.BytesIO(gzip.decompress(path.read_bytes())), np.uint8, delimiter=",")
    except OSError as error:
        raise UserError(f"scikit-learn's digits cannot be read: {error}") from None
    x, y = table[:, :-1].reshape(-1, 1, 8, 8), table[:, -1].astype(np.int64)
    # [choice] One split for all seeds, as other data sets come with one: results compare.
    train, test = stratified(y, 500, generator(0, Purpose.TEST_SPLIT))
    parts = (x[train], y[train]), (x[test], y[test])
    return Samples(
        *renumbered(parts, None, request.classes, request.text), scale=1 / 16, colour="grey"
    )


_FASHION = (
    "T-shirt/top", "Trouser", "Pullover", "Dress", "Coat", "Sandal", "Shirt", "Sneaker", "Bag",
    "Ankle boot",
)  # fmt: skip
_IDX_FILES = tuple(
    f"{part}-{kind}-ubyte" for part in ("train", "t10k") for kind in ("images-idx3", "labels-idx1")
)
_DEBIAN = Path("/usr/share/datasets")
"""Where Debian's packages dataset-* put their files."""


def read_fashion_mnist(request: Request) -> Samples:
    """Fashion-MNIST (Xiao et al. 2017): grey images of 28 x 28. Raises UserError."""
    hint = f"{fetch_hint('fashion-mnist')}, or apt install dataset-fashion-mnist"
    return _read_mnist_like("fashion-mnist", request, _FASHION, hint)


def read_mnist(request: Request) -> Samples:
    """MNIST (LeCun et al. 1998): grey images of 28 x 28. Raises UserError."""
    return _read_mnist_like("mnist", request, None, fetch_hint("mnist"))


def _read_mnist_like(
    name: str, request: Request, class_names: tuple[str, ...] | None, hint: str
) -> Samples:
    wanted = f"{_IDX_FILES[0]}[.gz] and the other three"
    files = _find(name, request.argument, _idx_files, wanted, hint)
    train_x, train_y, test_x, test_y = (read_idx(path) for path in files)
    for images in (train_x, test_x):
        if images.ndim != 3:
            raise UserError(f"{name}: the image file has {images.ndim} axes, not 3")
    parts = (train_x[:, None], train_y), (test_x[:, None], test_y)
    return Samples(
        *renumbered(parts, class_names, request.classes, name), scale=1 / 255, colour="grey"
    )


def _idx_files(folder: Path) -> list[Path] | None:
    """Return the four files in a folder, None unless all are there."""
    found = [_idx_file(folder, file) for file in _IDX_FILES]
    return [path for path in found if path] if all(found) else None


def _idx_file(folder: Path, name: str) -> Path | None:
    names = (name, f"{name}.gz", name.replace("-idx", ".idx"))
    return next((folder / n for n in names if (folder / n).is_file()), None)


def read_cifar10(request: Request) -> Samples:
    """CIFAR-10 (Krizhevsky 2009): rgb images of 32 x 32. Raises UserError."""
    wanted = "data_batch_1[.bin] and the others"
    hint = fetch_hint("cifar10")
    train, test = _find("cifar10", request.argument, _find_batches, wanted, hint)
    parts = _read_batches(train), _read_batches([test])
    return Samples(
        *renumbered(parts, _CIFAR_CLASSES, request.classes, "cifar10"), scale=1 / 255, colour="rgb"
    )


def _find(
    name: str, argument: str, find: Callable[[Path], _Found | None], wanted: str, hint: str
) -> _Found:
    """Return what `find` finds in the first of the usual folders that has it."""
    folders = [Path(argument)] if argument else list(_usual_folders(name))
    for folder in folders:
        if (found := find(folder)) is not None:
            return found
    places = ", ".join(str(folder) for folder in folders)
    elsewhere = f"or write {name}:FOLDER, or set {DATASETS} to the folder that holds {name}/"
    raise UserError(f"{name}: no {wanted} in {places}", f"{hint}; {elsewhere}")


def usual_folder(name: str) -> Path | None:
    """Return the folder that a data set is downloaded to, None without a home."""
    return next((place for place in _usual_folders(name) if place.parent != _DEBIAN), None)


def found_in(name: str) -> str | None:
    """Return where a data set is on this machine, None where it is not."""
    if name == "digits":
        return "in scikit-learn"
    find: Callable[[Path], object] = _find_batches if name == "cifar10" else _idx_files
    return next((str(place) for place in _usual_folders(name) if find(place)), None)


def _usual_folders(name: str) -> Iterator[Path]:
    if folder := os.environ.get(DATASETS):
        yield user_path(folder) / name
    if cache := cache_folder():
        yield cache / "data" / name
    yield _DEBIAN / name


_CHUNK = 1 << 20
_DEFLATE_RATIO = 1032
"""No deflate stream grows by more (zlib's technical details); a header that claims more lies."""


def read_idx(path: Path) -> Bytes:
    """Return the array of an IDX file of unsigned bytes, mapped from the disk.

    IDX is the format of MNIST and its kin: two zero bytes, a type byte (8: unsigned byte), the
    number of axes, the length of each axis as a big-endian 32-bit number, then the values (LeCun,
    http://yann.lecun.com/exdb/mnist).

    A gzipped file is unpacked into the cache once, so that all processes share its pages; into
    memory where there is no cache. Raises UserError when the file is not such an IDX file, or is
    shorter or longer than its header says.
    """
    if path.suffix != ".gz":
        return _map(path)

    def unpack(file: BinaryIO) -> None:
        for chunk in _inflate(path):
            file.write(chunk)

    plain = derived_file([path], "idx", unpack)
    if plain is not None:
        return _map(plain)
    data = b"".join(_inflate(path))
    shape, start = _header(data, path)
    return np.frombuffer(data, dtype=np.uint8, offset=start).reshape(shape)


def _header(data: bytes, path: Path) -> tuple[tuple[int, ...], int]:
    """Return the shape that a header claims, and the header's length in bytes."""
    if len(data) < 4 or data[:3] != b"\0\0\x08" or not 1 <= data[3] <= 4:
        raise UserError(f"{path} is not an IDX file of unsigned bytes")
    axes = data[3]
    start = 4 + 4 * axes
    if len(data) < start:
        raise UserError(f"{path} ends inside its header")
    shape = struct.unpack(f">{axes}I", data[4:start])
    if 0 in shape:
        raise UserError(f"{path} holds no samples")
    return shape, start


def _map(path: Path) -> Bytes:
    try:
        with path.open("rb") as file:
            shape, start = _header(file.read(20), path)
        size, claimed = path.stat().st_size, start + math.prod(shape)
        if size != claimed:
            raise UserError(f"{path} has {size} bytes, but its header says {claimed}")
        return np.asarray(np.memmap(path, dtype=np.uint8, mode="r", offset=start, shape=shape))
    except OSError as error:
        raise UserError(f"cannot read {path}: {error}") from None


def _inflate(path: Path) -> Iterator[bytes]:
    """Yield the bytes of a gzipped IDX file, never more than its header says."""
    try:
        with gzip.open(path) as file:
            head = file.read(20)
            shape, start = _header(head, path)
            left = start + math.prod(shape) - len(head)
            if left > path.stat().st_size * _DEFLATE_RATIO:
                raise UserError(f"{path} cannot hold the {shape} values that its header says")
            yield head
            while left > 0 and (chunk := file.read(min(left, _CHUNK))):
                left -= len(chunk)
                yield chunk
            if left != 0 or file.read(1):
                raise UserError(f"{path} is shorter or longer than its header says")
    except (OSError, EOFError, zlib.error) as error:
        raise UserError(f"cannot unpack {path}: {error}") from None


_CIFAR_CLASSES = (
    "airplane", "automobile", "bird", "cat", "deer", "dog", "frog", "horse", "ship", "truck",
)  # fmt: skip
_CIFAR_SHAPE = (3, 32, 32)
_RECORD = 1 + 3 * 32 * 32
_LARGEST_PICKLE = 64 << 20
"""Twice the size of a true batch: a larger file is no CIFAR-10 batch and is not read."""


def _find_batches(folder: Path) -> tuple[list[Path], Path] | None:
    """Return (training batches, test batch) in `folder` or the usual folder inside it, or None."""
    for suffix, inner in ((".bin", "cifar-10-batches-bin"), ("", "cifar-10-batches-py")):
        for place in (folder, folder / inner):
            test = place / f"test_batch{suffix}"
            train = sorted(place.glob(f"data_batch_[0-9]{suffix}"))
            if train and test.is_file():
                return train, test
    return None


def _read_batches(paths: Sequence[Path]) -> tuple[Bytes, Bytes]:
    """Return images [m, 3, 32, 32] and labels [m] of batches, mapped from the disk where possible.

    Binary batches and Python batches both become the binary format's records: a label byte and
    3 x 32 x 32 image bytes, channels first (https://www.cs.toronto.edu/~kriz/cifar.html).
    Raises UserError when a file is no CIFAR-10 batch.
    """
    records = _mapped_records(paths)
    return records[:, 1:].reshape(-1, *_CIFAR_SHAPE), records[:, 0]


def _mapped_records(paths: Sequence[Path]) -> Bytes:
    def join(file: BinaryIO) -> None:
        for path in paths:
            file.write(_records(path).data)

    whole: Path | None = paths[0]
    if len(paths) > 1 or paths[0].suffix != ".bin":
        whole = derived_file(paths, "cifar", join)
    if whole is None:
        return np.concatenate([_records(path) for path in paths])
    return _records(whole)


def _records(path: Path) -> Bytes:
    """Return the records [m, 3073] of one file."""
    try:
        size = path.stat().st_size
        if path.suffix:
            if size == 0 or size % _RECORD:
                raise UserError(f"{path} is not a whole number of CIFAR-10 records")
            return np.asarray(np.memmap(path, dtype=np.uint8, mode="r")).reshape(-1, _RECORD)
        if size > _LARGEST_PICKLE:
            raise UserError(f"{path} is too large for a CIFAR-10 batch")
        return _unpickled_records(read_plain_pickle(path.read_bytes()))
    except OSError as error:
        raise UserError(f"cannot read {path}: {error}") from None
    except RefusedPickleError as error:
        raise UserError(f"{path} is not a CIFAR-10 batch: it holds {error}") from None


def _unpickled_records(batch: dict[str, object]) -> Bytes:
    images, labels = batch.get("data"), batch.get("labels")
    if not isinstance(images, np.ndarray) or not isinstance(labels, list):
        raise RefusedPickleError("no data and labels")
    if images.shape != (len(labels), _RECORD - 1):
        raise RefusedPickleError(f"images of shape {images.shape} and {len(labels)} labels")
    if not all(isinstance(label, int) and 0 <= label < len(_CIFAR_CLASSES) for label in labels):
        raise RefusedPickleError("a label that is not a number from 0 to 9")
    return np.column_stack([np.array(labels, dtype=np.uint8), images])
