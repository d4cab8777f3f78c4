"""A base on this device: which one it is, and the inputs that it makes of texts and images."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache
from pathlib import Path

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.progress import counted, mapped
from peer.data.dataset.card import BaseCard, Reads
from peer.data.dataset.lazy_rows import Array, Indices, RowSource, lazy
from peer.data.pretrained import files, hub
from peer.data.pretrained.features import Encoder, Features
from peer.data.pretrained.items import Items, ItemSource, picture_of
from peer.data.pretrained.library import Preprocessor, Tokeniser
from peer.data.pretrained.pooling import Pooling, poolings
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, HUB
from peer.plan.tables.pretrained import PretrainedPlan
from peer.wording import flag

_tokeniser = lru_cache(maxsize=1)(Tokeniser)
"""All peers of a process share one."""


@dataclass(frozen=True)
class Base:
    """The base of a `card`, whose files are in `folder`; it computes features by `pooling` on
    `device`, and `caches` them. It is tried first if `is_new`: a stored model's stays usable."""

    card: BaseCard
    folder: Path
    pooling: Pooling
    device: str = "cpu"
    caches: bool = True
    is_new: bool = True

    @classmethod
    def of_plan(
        cls, plan: Plan, model: str | None, reads: Reads, device: str = "cpu", *,
        stored: BaseCard | None = None,
    ) -> Base:  # fmt: skip
        """Return the base that the plan or --model names, for data of a kind.

        A name in --model is the owner's consent to a download. The base must be that of a `stored`
        model. Raises UserError.
        """
        name = plan.model.removeprefix(HUB) if plan.model.startswith(HUB) else None
        unread = BaseCard(
            name, None, stored.digest if stored else "", reads, plan.pretrained, plan.adapter
        )
        base = cls._found(unread, model, device)
        if stored is not None:
            _check_same_base(stored, base.card)
        return base

    @classmethod
    def of_card(cls, card: BaseCard, model: str | None = None) -> Base:
        """Return the base that a model was trained with; --model may say where it is now.

        Raises UserError when that is not here, or has changed.
        """
        if model is not None and not files.names_base(model):
            raise UserError(flag("model", model) + " is no pretrained model", f"write {HUB}FOLDER")
        base = cls._found(card, model, "cpu")
        _check_same_base(card, base.card)
        return replace(base, caches=False)  # predictions must not fill the disk

    @classmethod
    def _found(cls, card: BaseCard, model: str | None, device: str) -> Base:
        """Return the base of a card; with the card's digest, if any of its poolings has that."""
        files.require_extra()
        folder = None if card.folder is None else Path(card.folder)
        if model is not None:
            folder = files.given_folder(model)
            card = card if folder else replace(card, name=model.removeprefix(HUB))
        if folder is not None and folder.is_dir():
            card, title = replace(card, folder=str(folder)), f"{HUB}{folder}"
        elif card.name is None:
            raise UserError(
                f"the pretrained model was in {folder}, which is not there",
                "say where it is: " + flag("model", f"{HUB}FOLDER"),
            )
        else:
            card, title = replace(card, folder=None), card.title
            folder = _trained_on(card) or hub.hub_folder(card, download=model is not None)
        found = poolings(folder, card.reads, title, frozen=card.lora is None)
        digest = card.digest if card.digest in found else next(iter(found))
        is_new = not card.digest
        return cls(replace(card, digest=digest), folder, found[digest], device, is_new=is_new)

    def inputs(self, items: Items, *, language_model: bool = False) -> Array:
        """Return the model's inputs [m, *shape] of texts or images, as `LazyRows`: features, or for
        an adapter tokens or pixels. Raises UserError."""
        if self.card.reads == "text" and len(items):
            self._warn_of_losses(items)
        source: RowSource
        if self.card.lora is None:
            source = Features(self._encoder, items)
        elif self.card.reads == "text":
            source = Tokens(self.tokeniser, items, whole=language_model)
        else:
            source = Pixels(self.preprocessor, items)
        return lazy(source, len(items))

    def _warn_of_losses(self, texts: Items) -> None:
        """[choice] Warn if a tenth of up to 500 texts are cut, or unreadable for the tokeniser."""
        some = texts[:: 1 + len(texts) // 500]
        cut, unread = np.sum([self.tokeniser.losses(text) for text in some], axis=0)
        length, columns = self.tokeniser.most, shown(self.card.columns)
        checked = f"of {len(some)} checked texts{columns and ' in '}{columns}"
        if 10 * cut >= len(some):
            more = "raise pretrained.max_tokens" if length == self.card.options.max_tokens else ""
            warn_once(
                f"{cut} {checked} are cut after {length} tokens, and the model never sees the "
                "rest; "
                + (more or "take a " + flag("model") + " for longer texts")
                + ", or shorten them"
            )
        self._warn_of_other_length(some, checked)
        if 10 * unread >= len(some):
            warn_once(
                f"{unread} {checked} have over 20 % of tokens that {self.card.title} does "
                "not know, and which all look alike to it; take a "
                + flag("model")
                + " of their language"
            )

    def _warn_of_other_length(self, texts: Items, checked: str) -> None:
        """Warn of texts that sentence-transformers would cut elsewhere than the default does."""
        is_chosen = self.card.options.max_tokens != PretrainedPlan().max_tokens
        if is_chosen or not self.is_new or self.card.lora is not None:
            return
        theirs = None
        with suppress(UserError):  # nothing else needs this file
            theirs = files.settings_in(self.folder, files.LENGTH).get("max_seq_length")
        ours = self.tokeniser.most
        is_limited = ours < self.card.options.max_tokens  # then no plan makes it read more
        if not isinstance(theirs, int) or theirs < 4 or theirs == ours:
            return
        if theirs > ours and is_limited:
            return
        if count := sum(self.tokeniser.exceeds(text, min(theirs, ours)) for text in texts):
            warn_once(
                f"{count} {checked} get other features than sentence-transformers gives them: it "
                f"reads {theirs} tokens with {self.card.title}, and this plan {ours}; for the same "
                f"features, set pretrained.max_tokens = {theirs}"
            )

    @cached_property
    def tokeniser(self) -> Tokeniser:
        """The tokeniser of a base that reads text."""
        return _tokeniser(self.card, self.folder)

    @cached_property
    def preprocessor(self) -> Preprocessor:
        """The preprocessing of a base that reads images."""
        return Preprocessor(self.card, self.folder)

    @cached_property
    def _encoder(self) -> Encoder:
        return Encoder(
            self.card, self.folder, self.pooling, self.device, caches=self.caches, tries=self.is_new
        )


def _trained_on(card: BaseCard) -> Path | None:
    """Return the folder in the hub's cache if it has all that a stored model was trained on."""
    with suppress(UserError):
        folder = hub.cached_folder(card) if card.digest else None
        if folder and card.digest in poolings(folder, card.reads, "", frozen=card.lora is None):
            return folder
    return None


def uses_base(plan: Plan, model: str | None) -> bool:
    """Tell whether the plan, or --model, names a pretrained model."""
    return plan.model.startswith(HUB) or files.names_base(model)


def check_base(plan: Plan, model: str | None) -> None:
    """Raise UserError unless --model fits a plan of which `uses_base` holds."""
    if model is None or model == plan.model:
        return
    if files.names_base(model):
        if plan.model == CUSTOM or (plan.model.startswith(HUB) and files.given_folder(model)):
            return
        if not plan.model.startswith(HUB):
            wanted = CUSTOM if files.given_folder(model) else model
            raise UserError(
                f"the plan's model is {plan.model}, not {model}",
                f'write model = "{wanted}" into the plan, or leave out ' + flag("model"),
            )
    raise UserError(
        f"the plan's model is {plan.model}, not {model}",
        "give " + flag("model", plan.model) + ", or a copy of it: " + flag("model", f"{HUB}FOLDER"),
    )


def _check_same_base(stored: BaseCard, found: BaseCard) -> None:
    """Raise UserError when a model was trained on another base than the one that was `found`."""
    if stored.digest != found.digest:
        raise UserError(
            f"the model was trained on {stored.title} with the digest {stored.digest}; the files "
            f"of {HUB}{found.folder or found.name} have {found.digest}",
            "name a copy of the same files: " + flag("model", f"{HUB}FOLDER"),
        )


def planned_model(model: str | None) -> str | None:
    """Return the plan's `model` that --model hf:... stands for; None of any other --model."""
    if model is None or not files.names_base(model):
        return None
    return CUSTOM if files.given_folder(model) else model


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
