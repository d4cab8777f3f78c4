"""Loads a base's model and preprocessing by transformers: from its folder, and without its code."""

from __future__ import annotations

import inspect
import threading
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import numpy as np

from peer.base.logs import warn_once
from peer.base.user_code import user_code_errors
from peer.data.dataset.card import BaseCard
from peer.data.dataset.lazy_rows import Array
from peer.data.pretrained.files import CONFIG, require_extra, settings_in
from peer.errors import UserError

_LOCAL: Final = {"local_files_only": True, "trust_remote_code": False}
_LOADING = threading.RLock()
"""transformers imports lazily and changes global settings while it loads."""
_MOST_RESERVED: Final = 8
"""[choice] A text that leaves so many of a base's positions free needs no look at the model."""


@contextmanager
def loading(title: str, failure: str = "cannot load", needs: str = "transformers") -> Iterator[Any]:
    """Yield transformers, silenced; whatever goes wrong with the base `title` is a UserError."""
    require_extra(needs)
    hint = 'transformers must have its code; the manual\'s "Pretrained models" names some'
    with _LOADING, warnings.catch_warnings(), user_code_errors(f"{failure} {title}", hint):
        warnings.simplefilter("ignore")
        import transformers

        said: Any = transformers.logging
        verbosity, had_bars = said.get_verbosity(), said.is_progress_bar_enabled()
        said.set_verbosity_error()
        said.disable_progress_bar()
        try:
            yield transformers
        finally:
            said.set_verbosity(verbosity)
            if had_bars:
                said.enable_progress_bar()


def load_model(card: BaseCard, folder: Path, kind: str, **config: Any) -> tuple[Any, set[str]]:
    """Return the base as transformers' class `kind`, in float32 and evaluation mode, and the names
    of the tensors that its files lack. Raises UserError."""
    with _LOADING:
        return _model(card.title, card.digest, folder, kind, tuple(config.items()))


@lru_cache(maxsize=1)
def _model(
    title: str, _digest: str, folder: Path, kind: str, config: tuple[tuple[str, Any], ...]
) -> tuple[Any, set[str]]:
    """All peers of a process share the model, so nobody may change its weights."""
    import torch

    with loading(title) as transformers, torch.random.fork_rng(devices=[]):
        settings = settings_in(folder, CONFIG)
        if settings.get("model_type") not in transformers.CONFIG_MAPPING:
            raise UserError(
                f"{title} needs code that transformers lacks, and a model's own is never run",
                "take another model, or upgrade transformers",
            )
        if {kind, "AutoModel"} & set(settings.get("auto_map") or ()):
            warn_once(
                f"{title} has code of its own, which is never run: transformers' class of "
                f"{settings['model_type']} takes its place, and may compute something else than "
                "its makers meant; take another model unless they say that it needs no remote code"
            )
        model, found = getattr(transformers, kind).from_pretrained(
            folder, use_safetensors=True, dtype=torch.float32, output_loading_info=True,
            ignore_mismatched_sizes=True, **_LOCAL, **dict(config),
        )  # fmt: skip
    lacking = {*found["missing_keys"], *(own[0] for own in found["mismatched_keys"])}
    return model.eval().requires_grad_(False), lacking


def lacks_weights(card: BaseCard, lacking: set[str]) -> UserError:
    """Return what to raise for a base that would compute with random weights."""
    return UserError(
        f"{card.title} lacks weights that this task needs, such as {min(lacking)}",
        'take another model; the manual\'s "Pretrained models" names some',
    )


def image_options(model: Any, card: BaseCard) -> dict[str, bool]:
    """Return the arguments by which a model takes images of the plan's size."""
    name = "interpolate_pos_encoding"
    takes = name in inspect.signature(model.forward).parameters
    return {name: True} if takes and card.options.image_size else {}


def _reserved_places(card: BaseCard, folder: Path) -> int:
    """Return the positions that no token gets: RoBERTa's kin begin behind the padding index."""
    import torch

    with loading(card.title) as transformers, suppress(ValueError), torch.device("meta"):
        config = transformers.AutoConfig.from_pretrained(folder, **_LOCAL)
        model = transformers.AutoModel.from_config(config, trust_remote_code=False)
        for name, part in model.named_modules():
            if (
                name.endswith("position_embeddings")
                and getattr(part, "padding_idx", -1) is not None
            ):
                return int(getattr(part, "padding_idx", -1)) + 1
    return 0


class Tokeniser:
    """The base's own tokeniser. A text is cut after `most` tokens, and filled up to `length` by
    the id `pad`."""

    def __init__(self, card: BaseCard, folder: Path) -> None:
        """Raises UserError."""
        with loading(card.title) as transformers:
            self._own = own = transformers.AutoTokenizer.from_pretrained(folder, **_LOCAL)
        config = settings_in(folder, CONFIG)
        config = config.get("text_config") or config
        places = config.get("max_position_embeddings") or config.get("n_positions")
        self.length = int(
            min(filter(None, (card.options.max_tokens, own.model_max_length, places)))
        )
        self.most = self.length
        if places and self.length > places - _MOST_RESERVED:
            self.most = min(self.length, places - _reserved_places(card, folder))
        self.end: int | None = own.eos_token_id
        self.pad: int = next(i for i in (own.pad_token_id, self.end, 0) if i is not None)
        self._lock = threading.Lock()  # a fast tokeniser keeps its truncation as state

    def ids(self, text: str, *, whole: bool = False) -> list[int]:
        """Return a text's token ids, one at least.

        `whole`: [choice] between the marks of beginning and end, so that a language model predicts
        every token, and learns where a text ends.
        """
        own = self._own
        with self._lock:
            ids: list[int] = own(
                text, truncation=True, max_length=self.most, add_special_tokens=not whole
            )["input_ids"]
        if whole:
            first = self.end if own.bos_token_id is None else own.bos_token_id
            ids = [i for i in (first, *ids, self.end) if i is not None][: self.most]
        return ids or [self.pad]

    def prompt_length(self, prompt: str) -> int:
        """Return the tokens that a prompt and the marks before it take at the start of a text."""
        if not prompt:
            return 0
        ids = self.ids(prompt)
        return len(ids) - (ids[-1] in self._own.all_special_ids)

    def losses(self, text: str) -> tuple[bool, bool]:
        """Tell whether a text is cut, and whether over a fifth of its tokens are unknown."""
        own = self._own
        with self._lock:
            ids = own(text, truncation=True, max_length=self.most + 1)["input_ids"]
        words = len(ids) - own.num_special_tokens_to_add()
        # GPT-2 reads any bytes, and calls its mark of the end unknown.
        unknown = 0 if own.unk_token_id == self.end else ids.count(own.unk_token_id)
        return len(ids) > self.most, 5 * unknown > words

    def exceeds(self, text: str, most: int) -> bool:
        """Tell whether a text has over `most` tokens, with the marks at its ends."""
        with self._lock:
            return len(self._own(text, truncation=True, max_length=most + 1)["input_ids"]) > most

    def text(self, ids: list[int]) -> str:
        """Return the text of token ids."""
        with self._lock:
            return str(self._own.decode(ids, skip_special_tokens=True))


class Preprocessor:
    """The base's own preprocessing of images; `shape` is that of its results, and `sizes` are its
    arguments for the plan's image_size."""

    def __init__(self, card: BaseCard, folder: Path) -> None:
        """Raises UserError."""
        from PIL import Image

        with loading(card.title) as transformers:
            self._own, self.sizes = transformers.AutoImageProcessor.from_pretrained(
                folder, **_LOCAL
            ), dict[str, Any]()  # fmt: skip
            square = Image.new("RGB", (64, 64))
            if side := card.options.image_size:
                factor, settings = side / self.pixels(square).shape[-1], self._own.to_dict()
                for key in ("size", "crop_size"):
                    if sizes := settings.get(key):
                        self.sizes[key] = {k: round(factor * v) for k, v in sizes.items() if v}
            self.shape: tuple[int, ...] = self.pixels(square).shape

    def pixels(self, picture: Any) -> Array:
        """Return an RGB image of Pillow as the base takes it, float32 [c, h, w]."""
        made = self._own(images=picture, return_tensors="pt", **self.sizes)
        return np.asarray(made["pixel_values"][0], dtype=np.float32)
