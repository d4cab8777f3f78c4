"""The data sets that a plan can name: digits, MNIST, Fashion-MNIST and CIFAR-10."""

from __future__ import annotations

import gzip
import importlib.util
import io
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

import numpy as np

from peer.base.files.cache import cache_folder
from peer.base.files.environment import datasets_folder
from peer.base.files.user_files import user_path
from peer.base.rng import Purpose, generator
from peer.data.dataset.classes import renumbered
from peer.data.dataset.dataset import Samples
from peer.data.dataset.splits import stratified
from peer.data.sources import cifar
from peer.data.sources.downloads import fetch_hint
from peer.data.sources.idx import read_idx
from peer.data.sources.spec import Request
from peer.errors import UserError, pip_install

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
    train, test = _find("cifar10", request.argument, cifar.find_batches, wanted, hint)
    parts = cifar.read_batches(train), cifar.read_batches([test])
    return Samples(
        *renumbered(parts, cifar.LABELS, request.classes, "cifar10"), scale=1 / 255, colour="rgb"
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
    raise UserError(f"{name}: no {wanted} in {places}", f"{hint}; or write {name}:FOLDER")


def usual_folder(name: str) -> Path | None:
    """Return the folder that a data set is downloaded to, None without a home."""
    return next((place for place in _usual_folders(name) if place.parent != _DEBIAN), None)


def found_in(name: str) -> str | None:
    """Return where a data set is on this machine, None where it is not."""
    if name == "digits":
        return "in scikit-learn"
    find: Callable[[Path], object] = cifar.find_batches if name == "cifar10" else _idx_files
    return next((str(place) for place in _usual_folders(name) if find(place)), None)


def _usual_folders(name: str) -> Iterator[Path]:
    if folder := datasets_folder(os.environ):
        yield user_path(folder) / name
    if cache := cache_folder():
        yield cache / "data" / name
    yield _DEBIAN / name
