"""How a frozen base's last states become features, as its files tell it.

The pooling is part of the digest. A stored model's digest therefore says by which pooling it was
trained, and it keeps that one where new runs take another.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final

from safetensors import SafetensorError, safe_open

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.data.dataset.card import Reads
from peer.data.pretrained.files import (
    CONFIG,
    MODULES,
    POOLING,
    PROMPTS,
    WEIGHTS,
    digest_of,
    file_digest,
    model_files,
    settings_in,
)

_FOLLOWED: Final = ("Pooling", "Dense", "LayerNorm", "Normalize")
"""The modules of sentence-transformers that are loaded; modules.json may name any class."""
_WIDTH: Final = "truncate_dim"
_CLASS_TOKEN = re.compile(r"cls_?token|class_(token|embedding)")


class Pooling(Enum):
    """MEAN and FIRST take the mean of the states, or the first one; an image's own pooled output
    comes before both. MODULES are those of sentence-transformers. UNMASKED is FIRST of a masked
    autoencoder that is shown all patches.

    [choice] Where the files name no pooling, a text takes MEAN, and an image its class token.
    """

    MEAN = auto()
    FIRST = auto()
    MODULES = auto()
    UNMASKED = auto()


def poolings(folder: Path, reads: Reads, title: str, *, frozen: bool) -> dict[str, Pooling]:
    """Return the poolings of the base `title` by their digests. The first is that of new runs, and
    the others are those that a stored model may have. Raises UserError."""
    files = model_files(folder, reads, title)
    digests = [*map(file_digest, files)]
    settings = settings_in(folder, POOLING)
    is_first = settings.get("pooling_mode_cls_token") or settings.get("pooling_mode") == "cls"
    found = {}
    if frozen and reads == "text" and (own := _files_of_modules(folder)):
        found[digest_of([*digests, *map(file_digest, own)])] = Pooling.MODULES
    elif frozen and reads == "images":
        if settings_in(folder, CONFIG).get("model_type") == "vit_mae":
            found[digest_of([*digests, "unmasked"])] = Pooling.UNMASKED
        elif _has_patches_alone(files):
            found[digest_of([*digests, "mean"])] = Pooling.MEAN
    if is_first:
        found[digest_of([*digests, "True"])] = Pooling.FIRST
    # Also of a base that pools its first token, whose cached copy lacked the file that says so.
    found[digest_of([*digests, "False"])] = Pooling.MEAN if reads == "text" else Pooling.FIRST
    return found


def _has_patches_alone(files: Iterable[Path]) -> bool:
    """Tell whether weights are those of a transformer without a class token."""
    names = []
    for path in files:
        with suppress(OSError, SafetensorError), safe_open(path, "numpy") as file:
            names += file.keys()
    text = " ".join(names)
    return bool(re.search("attention|attn", text)) and not _CLASS_TOKEN.search(text)


def _modules(folder: Path) -> list[tuple[str, Path]]:
    """Return the class and the folder of each module behind the transformer."""
    listed = settings_in(folder, MODULES, list) or [{"type": "Pooling", "path": "1_Pooling"}]
    found = []
    for entry in listed:
        kind, path = (str(dict(entry).get(key)) for key in ("type", "path"))
        kind, own = kind.rpartition(".")[2], folder / path
        needs = (CONFIG,) * (kind != "Normalize") + (WEIGHTS,) * (kind in ("Dense", "LayerNorm"))
        is_there = re.fullmatch(r"\w+", path) and all((own / name).is_file() for name in needs)
        if kind in _FOLLOWED and is_there:
            found.append((kind, own))
        elif kind != "Transformer" and (folder / MODULES).is_file():
            warn_once(
                f"{folder}: the features are made without the module {printable(path)} of "
                f"{MODULES}, whose class is not supported, or whose files are absent or pickled"
            )
    return found


def _prompt(folder: Path) -> str:
    """Return what sentence-transformers puts before every text."""
    settings = settings_in(folder, PROMPTS)
    prompts, name = settings.get("prompts"), str(settings.get("default_prompt_name"))
    return str(prompts.get(name) or "") if isinstance(prompts, dict) else ""


def _files_of_modules(folder: Path) -> list[Path]:
    """Return the files that `Modules` reads; none where MEAN or FIRST gives the same features."""
    modules = [(kind, own) for kind, own in _modules(folder) if kind != "Normalize"]
    settings = settings_in(folder, POOLING)
    modes = [key for key, value in settings.items() if key.startswith("pooling_mode_") and value]
    mode = settings.get("pooling_mode") or "".join(modes).removeprefix("pooling_mode_")
    is_plain = mode in ("", "mean", "mean_tokens", "cls", "cls_token")
    is_plain = is_plain and not (_prompt(folder) or settings_in(folder, PROMPTS).get(_WIDTH))
    if is_plain and modules in ([], [("Pooling", (folder / POOLING).parent)]):
        return []
    files = [own / name for _, own in modules for name in (CONFIG, WEIGHTS)]
    return [path for path in (*files, folder / PROMPTS) if path.is_file()]


class Modules:
    """The pooling and the further layers of a model of sentence-transformers, by that library.
    `prompt` goes before each text."""

    def __init__(self, folder: Path, device: Any) -> None:
        """Call it within `library.loading`."""
        from sentence_transformers.sentence_transformer import modules

        self.prompt, own = _prompt(folder), _modules(folder)
        self._width = settings_in(folder, PROMPTS).get(_WIDTH)
        layers = [getattr(modules, kind).load(str(path)) for kind, path in own if path.is_dir()]
        if not any(kind == "Pooling" for kind, _ in own):
            layers.insert(0, modules.Pooling(1))  # the mean
        self._layers = [layer.float().eval().to(device) for layer in layers]

    def pooled(self, states: Any, prompt_length: int) -> Any:
        """Return the features [width] of a text's last states [tokens, hidden]."""
        values = {"token_embeddings": states[None], "prompt_length": prompt_length}
        for layer in self._layers:
            values = layer(values)
        return values["sentence_embedding"][0, : self._width]
