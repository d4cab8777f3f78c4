"""The features that a frozen base makes of texts or images. Each is computed once."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterable
from contextlib import closing
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import numpy as np

from peer.base.files.cache import cache_folder
from peer.base.logs import warn_once
from peer.base.progress import mapped
from peer.base.user_code import user_code_errors
from peer.data.dataset.card import BaseCard
from peer.data.dataset.lazy_rows import Array, Indices
from peer.data.pretrained import library
from peer.data.pretrained.files import pools_first_token
from peer.data.pretrained.items import Items, ItemSource, picture_of
from peer.errors import UserError

NORM: Final = 8.0
"""[choice] Euclidean norm of every feature vector. The curvature of a head's loss grows with its
square; so one learning rate, the plan's default, suits bases of any width."""
_RECIPE: Final = 1
"""Part of the cache's name: raise it when features are computed in another way."""
_BLANK: Final = b"blank"


class Encoder:
    """Makes the features [width] of an item; the base is loaded when the cache lacks some.

    [choice] One item at a time, on one thread each: padding and the size of a batch would change
    the rounding, and a peer's features must not depend on who else's were computed with them.
    """

    def __init__(self, card: BaseCard, folder: Path, device: str, *, caches: bool) -> None:
        self.card, self._folder, self._device = card, folder, device
        size = card.options.max_tokens if card.reads == "text" else card.options.image_size
        self._cache = FeatureCache(
            f"{card.digest}-{card.reads}-{size or 0}-{_RECIPE}", writes=caches
        )

    @cached_property
    def width(self) -> int:
        """The number of features. Raises UserError for a base that makes none."""
        blank = "." if self.card.reads == "text" else np.zeros((32, 32, 3), np.uint8)
        return len(self.features([_BLANK], [blank], [0])[0])

    def features(
        self, keys: list[bytes], items: Items, rows: list[int], turns: int = 0
    ) -> list[Array]:
        """Return the features of the items `rows`, which have these `keys`. Raises UserError."""
        cache = self._cache
        cache.load(keys)
        new = {key: row for key, row in zip(keys, rows, strict=True) if key not in cache.known}
        if new:
            import torch

            _ = self._model, self._preparation  # before the threads, and before the bar
            threads = torch.get_num_threads()
            what = f"features of {self.card.reads} by {self.card.title}"
            try:
                made = mapped(lambda row: self._of(items[row], turns), [*new.values()], what)
                for key, features in zip(new, made, strict=True):
                    cache.add(key, features)
            finally:
                cache.write()
                torch.set_num_threads(threads)
        return [NORM * cache.known[key] for key in keys]

    @cached_property
    def _preparation(self) -> Any:
        kind = library.Tokeniser if self.card.reads == "text" else library.Preprocessor
        return kind(self.card, self._folder)

    @cached_property
    def _model(self) -> tuple[Any, bool]:
        """The base's encoder, and whether its own summary of an input is to be taken."""
        from peer.compute.device import find_device

        model, lacking = library.load_model(self.card, self._folder, "AutoModel")
        if needed := {name for name in lacking if not name.startswith(("pooler.", "decoder."))}:
            raise library.lacks_weights(self.card, needed)
        if model.config.is_encoder_decoder:
            model = model.get_encoder()
        pools = pools_first_token(self._folder) if self.card.reads == "text" else not lacking
        return model.to(find_device(self._device)), pools

    def _of(self, item: Any, turns: int) -> Array:
        """Return an item's features [width], of norm 1.

        [choice] Of a text the mean of its last states, unless the base pools its first token. Of an
        image the base's own pooling, unless that lacks weights.
        """
        import torch

        torch.set_num_threads(1)
        (model, pools), title = self._model, self.card.title
        with torch.inference_mode(), user_code_errors(f"{title} makes no features"):
            if self.card.reads == "text":
                ids = torch.tensor([self._preparation.ids(item)], device=model.device)
                output = model(input_ids=ids, attention_mask=torch.ones_like(ids))
                states = output.last_hidden_state[0]
                pooled = states[0] if pools else states.mean(dim=0)
            else:
                pixels = torch.tensor(self._preparation.pixels(picture_of(item, turns)))
                options = library.image_options(model, self.card)
                output = model(pixel_values=pixels[None].to(model.device), **options)
                pooled, states = output.get("pooler_output"), output.last_hidden_state[0]
                if pooled is None or not pools:  # of a map the mean, of tokens the class token
                    pooled = states.mean(dim=(1, 2)) if states.ndim == 3 else states[0]
            features = torch.nn.functional.normalize(pooled.flatten(), dim=0)
        if not bool(features.isfinite().all()):
            raise UserError(f"{title} makes features that are not finite", "take another model")
        return features.numpy(force=True)


class Features(ItemSource):
    """The features of some items."""

    compact = True

    def __init__(self, encoder: Encoder, items: Items) -> None:
        """Raises UserError for a base that makes no features."""
        super().__init__(items)
        self._encoder = encoder
        self.shape, self.pictures = (encoder.width,), encoder.card.reads == "images"

    def each(self, rows: Indices, turns: int, draw: int) -> list[Array]:  # noqa: ARG002
        """See `RowSource`."""
        keys = [key + bytes([turns]) for key in self.keys(rows)]
        return self._encoder.features(keys, self.items, rows.tolist(), turns)


_WRITE_EVERY = 2.0
"""Seconds of work that kill -9 can lose."""


class FeatureCache:
    """Features on the disk, by the content of their text or image: a SQLite file for each base.

    Processes share it, and an interrupted pass goes on where it was. Unless it `writes`, or where
    the file cannot be used, new features are kept in memory alone.
    """

    def __init__(self, name: str, *, writes: bool = True) -> None:
        self._writes = writes
        folder = cache_folder()
        self._path = None if folder is None else folder / "features" / f"{name}.sqlite"
        self.known: dict[bytes, Array] = {}
        self._unwritten: list[tuple[bytes, bytes]] = []
        self._written = time.monotonic()

    def load(self, keys: Iterable[bytes]) -> None:
        """Make `known` those of the keys that the file has."""
        wanted = [key for key in dict.fromkeys(keys) if key not in self.known]
        found = self._run("SELECT key, value FROM features WHERE key = ?", [(k,) for k in wanted])
        self.known.update((key, np.frombuffer(value, "<f4")) for key, value in found)

    def add(self, key: bytes, features: Array) -> None:
        """Keep a vector. Call `write` after the last."""
        self.known[key] = features
        if not self._writes:
            return
        self._unwritten.append((key, features.astype("<f4").tobytes()))
        if time.monotonic() > self._written + _WRITE_EVERY:
            self.write()

    def write(self) -> None:
        """Put on the disk what was added."""
        rows, self._unwritten, self._written = self._unwritten, [], time.monotonic()
        self._run("INSERT OR IGNORE INTO features VALUES (?, ?)", rows)

    def _run(self, statement: str, rows: list[Any]) -> list[Any]:
        """Run a statement for each row, in one transaction; return all results."""
        if self._path is None or not rows:
            return []
        try:
            # Features tell much about their texts and images.
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with closing(sqlite3.connect(self._path, timeout=60)) as file, file:
                file.execute(
                    "CREATE TABLE IF NOT EXISTS features (key BLOB PRIMARY KEY, value BLOB)"
                )
                return [found for row in rows for found in file.execute(statement, row)]
        except (OSError, sqlite3.Error) as error:
            warn_once(
                f"cannot use {self._path} ({error}), so features are computed at every start; "
                "delete it, or set PANMESH_CACHE to another folder"
            )
            self._path = None
            return []
