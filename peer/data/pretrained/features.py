"""The features that a frozen base makes of texts or images. Each is computed once."""

from __future__ import annotations

from functools import cached_property
from pathlib import Path
from typing import Any, Final

import numpy as np

from peer.base.progress import mapped
from peer.base.rng import GLOBAL_RNG
from peer.base.user_code import user_code_errors
from peer.data.dataset.card import BaseCard
from peer.data.dataset.lazy_rows import Array, Indices
from peer.data.pretrained import library
from peer.data.pretrained.feature_cache import FeatureCache
from peer.data.pretrained.items import Items, ItemSource, picture_of
from peer.data.pretrained.pooling import Modules, Pooling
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

    def __init__(
        self,
        card: BaseCard,
        folder: Path,
        pooling: Pooling,
        device: str,
        *,
        caches: bool,
        tries: bool,
    ) -> None:
        self.card, self._folder, self._pooling, self._device = card, folder, pooling, device
        self._is_tried = not tries
        self._blank = "." if card.reads == "text" else np.zeros((32, 32, 3), np.uint8)
        size = card.options.max_tokens if card.reads == "text" else card.options.image_size
        self._cache = FeatureCache(
            f"{card.digest}-{card.reads}-{size or 0}-{_RECIPE}", writes=caches
        )

    @cached_property
    def width(self) -> int:
        """The number of features. Raises UserError for a base that makes none."""
        return len(self.features([_BLANK], [self._blank], [0])[0])

    def features(
        self, keys: list[bytes], items: Items, rows: list[int], turns: int = 0
    ) -> list[Array]:
        """Return the features of the items `rows`, which have these `keys`. Raises UserError."""
        cache = self._cache
        cache.load(keys)
        new = {key: row for key, row in zip(keys, rows, strict=True) if key not in cache.known}
        if new:
            import torch

            _ = self._model, self._preparation, self._modules  # before the threads and the bar
            threads = torch.get_num_threads()
            what = f"features of {self.card.reads} by {self.card.title}"
            try:
                self._try()
                made = mapped(lambda row: self._of(items[row], turns), [*new.values()], what)
                for key, features in zip(new, made, strict=True):
                    cache.add(key, features)
            finally:
                cache.write()
                torch.set_num_threads(threads)
        return [NORM * cache.known[key] for key in keys]

    def _try(self) -> None:
        """Raise UserError for a base that draws random numbers in evaluation, too."""
        import torch

        if not self._is_tried:
            with GLOBAL_RNG, torch.random.fork_rng(devices=[]):
                first, second = (self._pooled(self._blank, 0) for _ in range(2))
            if not torch.allclose(first, second, atol=1e-4, equal_nan=True):
                raise UserError(
                    f"{self.card.title} gives one input other features each time",
                    "take a model that draws no random numbers in evaluation",
                )
        self._is_tried = True

    @cached_property
    def _preparation(self) -> Any:
        kind = library.Tokeniser if self.card.reads == "text" else library.Preprocessor
        return kind(self.card, self._folder)

    @cached_property
    def _model(self) -> tuple[Any, bool]:
        """The base's encoder, and whether its pooler, if any, has weights."""
        from peer.compute.device import find_device

        config = {"mask_ratio": 0.0} if self._pooling is Pooling.UNMASKED else {}
        model, lacking = library.load_model(self.card, self._folder, "AutoModel", **config)
        if needed := {name for name in lacking if not name.startswith(("pooler.", "decoder."))}:
            raise library.lacks_weights(self.card, needed)
        if model.config.is_encoder_decoder:
            model = model.get_encoder()
        elif hasattr(model, "text_model") and hasattr(model, "vision_model"):  # CLIP, SigLIP
            model = model.text_model if self.card.reads == "text" else model.vision_model
        return model.to(find_device(self._device)), not lacking

    @cached_property
    def _modules(self) -> Modules | None:
        if self._pooling is not Pooling.MODULES:
            return None
        with library.loading(self.card.title, needs="sentence_transformers"):
            return Modules(self._folder, self._model[0].device)

    def _of_text(self, text: str) -> Any:
        import torch

        model, modules, tokeniser = self._model[0], self._modules, self._preparation
        prompt = modules.prompt if modules else ""
        ids = torch.tensor([tokeniser.ids(prompt + text)], device=model.device)
        states = model(input_ids=ids, attention_mask=torch.ones_like(ids)).last_hidden_state[0]
        if modules:
            return modules.pooled(states, tokeniser.prompt_length(prompt))
        return states[0] if self._pooling is Pooling.FIRST else states.mean(dim=0)

    def _of_image(self, picture: Any) -> Any:
        import torch

        (model, has_pooler), pixels = self._model, torch.tensor(self._preparation.pixels(picture))
        options: dict[str, Any] = library.image_options(model, self.card)
        if self._pooling is Pooling.UNMASKED:  # it orders the patches by this noise
            patches = pixels[0].numel() // model.config.patch_size**2
            options["noise"] = torch.arange(patches, device=model.device)[None].float()
        output = model(pixel_values=pixels[None].to(model.device), **options)
        pooled, states = output.get("pooler_output"), output.last_hidden_state[0]
        if pooled is not None and has_pooler:
            return pooled
        if states.ndim == 3:  # a map [channels, h, w]
            return states.mean(dim=(1, 2))
        return states.mean(dim=0) if self._pooling is Pooling.MEAN else states[0]

    def _pooled(self, item: Any, turns: int) -> Any:
        import torch

        torch.set_num_threads(1)
        title, is_text = self.card.title, self.card.reads == "text"
        with torch.inference_mode(), user_code_errors(f"{title} makes no features"):
            pooled = self._of_text(item) if is_text else self._of_image(picture_of(item, turns))
            return torch.nn.functional.normalize(pooled.flatten(), dim=0)

    def _of(self, item: Any, turns: int) -> Array:
        """Return an item's features [width], of norm 1."""
        features, title = self._pooled(item, turns), self.card.title
        if not bool(features.isfinite().all()):
            raise UserError(f"{title} makes features that are not finite", "take another model")
        return np.asarray(features.numpy(force=True))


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
