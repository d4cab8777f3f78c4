"""What a base reads: texts and images, each with a key of its content."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from peer.base.progress import counted
from peer.data.dataset.lazy_rows import Array, Indices, RowSource
from peer.errors import UserError

if TYPE_CHECKING:
    from PIL.Image import Image

Items = Sequence[Any]
"""Texts; or images, each a `Path`, an image of Pillow, or bytes [h, w] or [h, w, 3]."""


def key_of(item: Any) -> bytes:
    """Return 16 bytes that depend on an item's content alone. Raises UserError."""
    digest = hashlib.blake2b(digest_size=16)
    if isinstance(item, str):
        digest.update(item.encode(errors="replace"))
    elif isinstance(item, Path):
        try:
            with item.open("rb") as file:
                hashlib.file_digest(file, lambda: digest)
        except OSError as error:
            raise UserError(f"cannot read the image {item}: {error.strerror}") from None
    else:
        pixels = np.asarray(picture_of(item))
        digest.update(repr(pixels.shape).encode() + pixels.tobytes())
    return digest.digest()


def picture_of(item: Any, turns: int = 0) -> Image:
    """Return an image upright and in RGB, then turned `turns` times. Raises UserError."""
    from PIL import Image

    from peer.data.sources.images import as_shown, opened

    if isinstance(item, Path):
        with opened(item) as image:
            picture = as_shown(image, item).convert("RGB")
    else:
        given = item if isinstance(item, Image.Image) else Image.fromarray(item)
        picture = as_shown(given, Path()).convert("RGB")
    return picture.rotate(90 * turns, expand=True) if turns else picture


class ItemSource(RowSource):
    """Inputs that are made of `items`, and identified by their content."""

    def __init__(self, items: Items) -> None:
        self.items = items
        self._keys: dict[int, bytes] = {}

    def keys(self, rows: Indices) -> Iterator[bytes]:
        """See `RowSource`."""
        for row in counted(rows.tolist(), len(rows), "reading samples"):
            if row not in self._keys:
                self._keys[row] = key_of(self.items[row])
            yield self._keys[row]


class ArrayImages(Sequence[Array]):
    """The images x [m, c, h, w] as items; x times `scale` is from 0 to 1."""

    def __init__(self, x: Array, scale: float, name: str) -> None:
        """Raises UserError for inputs of another shape."""
        if x.ndim != 4 or x.shape[1] not in (1, 3, 4):
            raise UserError(
                f"{name}: inputs of shape {x.shape[1:]} are neither images nor texts, which a "
                "pretrained model takes",
                "give images, or a table with a column of text",
            )
        self._x, self._scale, self._name = x, scale, name

    def __len__(self) -> int:
        return len(self._x)

    def __getitem__(self, row: Any) -> Any:
        """Return image `row` as bytes. Raises UserError for numbers beyond the range of pixels."""
        pixels = np.rint(np.asarray(self._x[np.array([row])])[0] * (255.0 * self._scale))
        if not 0 <= pixels.min() <= pixels.max() <= 255:
            raise UserError(
                f"{self._name}: image {row} (from 0) has values that are no pixels",
                "give bytes, or numbers from 0 to 1: the pretrained model normalises them itself",
            )
        pixels = np.moveaxis(pixels.astype(np.uint8), 0, -1)
        return pixels[..., 0] if pixels.shape[-1] == 1 else pixels
