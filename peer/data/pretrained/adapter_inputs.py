"""The inputs of a base with an adapter: token ids, or pixels after its own preprocessing."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from peer.base.progress import counted, mapped
from peer.data.dataset.lazy_rows import Array, Indices
from peer.data.pretrained.items import Items, ItemSource, picture_of
from peer.data.pretrained.library import Preprocessor, Tokeniser
from peer.errors import UserError


class Tokens(ItemSource):
    """Texts as float32 [length]: each token's id plus 1, then zeros as padding.

    So they are numbers like any other inputs. float32 holds ids exactly, up to 2^24.
    """

    compact = True

    def __init__(self, tokeniser: Tokeniser, items: Items, *, whole: bool) -> None:
        """`whole`: see `Tokeniser.ids`."""
        super().__init__(items)
        self._tokeniser, self._whole = tokeniser, whole
        self.shape = (tokeniser.length,)

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""
        for row in counted(rows.tolist(), len(rows), "tokenising"):
            ids = np.array(self._tokeniser.ids(self.items[row], whole=self._whole), np.float32)
            yield np.pad(ids + 1, (0, self.shape[0] - len(ids)))


def predicted_tokens(x: Array) -> Array:
    """Return how many of each text's `Tokens` a language model predicts, float32 [m, 1]."""
    lengths = np.array([np.count_nonzero(row) for row in x], np.float32)
    return np.maximum(lengths - 1, 1).reshape(-1, 1)


class Pixels(ItemSource):
    """Images as float32 [c, h, w]."""

    costly = pictures = True

    def __init__(self, preprocessor: Preprocessor, items: Items) -> None:
        super().__init__(items)
        self._preprocessor, self.shape = preprocessor, preprocessor.shape

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""

        def made(row: int) -> Array:
            pixels = self._preprocessor.pixels(picture_of(self.items[row], turns))
            if pixels.shape != self.shape:
                raise UserError(
                    "the model's preprocessing leaves images in several shapes",
                    "take another model, or leave out [lora]",
                )
            return pixels

        return mapped(made, rows.tolist(), "preparing images")
