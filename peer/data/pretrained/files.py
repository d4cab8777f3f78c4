"""Finds a base's files in a folder or in the hub's cache, downloads them, and makes their digest.

Only what the owner of the device has named is downloaded. A plan or an export may come from
anybody: what they name is only looked for.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from peer.base.files.cache import derived_file
from peer.base.files.user_files import user_path
from peer.base.progress import counted, tell
from peer.base.user_code import first_line, import_module
from peer.data.dataset.card import Reads
from peer.errors import UserError, install
from peer.plan.catalog import HUB, HUB_NAME

CONFIG: Final = "config.json"
_WEIGHTS, _INDEX = "model.safetensors", "model.safetensors.index.json"
_POOLING = "1_Pooling/config.json"
_PREPROCESSING: Final[dict[Reads, tuple[str, ...]]] = {
    "text": (
        "tokenizer.json", "vocab.txt", "vocab.json", "spiece.model", "sentencepiece.bpe.model",
        "tokenizer.model",
    ),
    "images": ("preprocessor_config.json",),
}  # fmt: skip
"""The files that say how inputs are prepared; a base has at least one."""
_SETTINGS: Final = {"text": "tokenizer_config.json", "images": "processor_config.json"}
_BESIDE_VOCABULARY: Final = ("merges.txt", "added_tokens.json", "special_tokens_map.json")
_DOWNLOADED: Final = (
    CONFIG, _WEIGHTS, _INDEX, "model-*-of-*.safetensors", _POOLING, *_SETTINGS.values(),
    *_BESIDE_VOCABULARY, *_PREPROCESSING["text"], *_PREPROCESSING["images"],
)  # fmt: skip
"""Neither code nor a pickle is among them."""


def names_base(model: str | None) -> bool:
    """Tell whether --model names a base. A function in a user's module hf.py comes first."""
    if model is None or not model.startswith(HUB):
        return False
    name = model.removeprefix(HUB)
    if name.isidentifier() and (Path("hf.py").exists() or find_spec("hf")):
        return not hasattr(import_module("hf", "model"), name)
    return True


def given_folder(model: str) -> Path | None:
    """Return the folder that --model hf:... names; None of a name on the hub. Raises UserError."""
    text = model.removeprefix(HUB)
    if text and (folder := user_path(text)).is_dir():
        return folder.absolute()
    if not re.fullmatch(HUB_NAME, text):
        raise UserError(
            f"--model {model} is neither a folder nor the name of a model",
            "write hf:OWNER/NAME, or hf:FOLDER with config.json and model.safetensors in it",
        )
    return None


def require_extra() -> None:
    """Raise UserError without the packages that pretrained models need."""
    if not all(map(find_spec, ("transformers", "peft"))):
        raise UserError("pretrained models need extra packages", install("pretrained"))


def hub_folder(name: str, revision: str | None, reads: Reads, *, download: bool) -> Path:
    """Return the folder of a model in the hub's cache. A whole copy there is never updated.

    Raises UserError where it is not there, and must not or cannot be downloaded.
    """
    require_extra()
    from huggingface_hub import snapshot_download, try_to_load_from_cache

    cached = None
    with suppress(OSError, ValueError):
        cached = try_to_load_from_cache(name, CONFIG, revision=revision)
    if isinstance(cached, str) and _is_whole(folder := Path(cached).parent, reads, sure=download):
        return folder
    if not download:
        raise UserError(
            f"the model {HUB}{name} is not on this device, and is downloaded only if you agree",
            f"to download it from huggingface.co, add --model {HUB}{name}; or name a copy: "
            f"--model {HUB}FOLDER",
        )
    try:
        with _quiet("httpx", "httpx2", "huggingface_hub"), _shown(name):
            return Path(snapshot_download(name, revision=revision, allow_patterns=[*_DOWNLOADED]))
    except Exception as error:  # the hub's client has its own errors, and those of its transport
        raise UserError(
            f"cannot download {HUB}{name}: {_cause(error)}",
            f"check the name and the network, or copy the model here: --model {HUB}FOLDER",
        ) from None


def _is_whole(folder: Path, reads: Reads, *, sure: bool) -> bool:
    """Tell whether a cached model can be used. Unless `sure`, one for the other kind of inputs
    counts, too: it is refused for that reason."""
    kinds = [_PREPROCESSING[reads]] if sure else _PREPROCESSING.values()
    try:
        _weights(folder, "")
    except UserError:
        return False
    return any((folder / name).is_file() for names in kinds for name in names)


@contextmanager
def _quiet(*names: str) -> Iterator[None]:
    """Keep libraries from logging every request and retry."""
    levels = {logger: logger.level for logger in map(logging.getLogger, names)}
    for logger in levels:
        logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        for logger, level in levels.items():
            logger.setLevel(level)


@contextmanager
def _shown(name: str) -> Iterator[None]:
    """Show the megabytes of a download. The hub's own bars would garble a live view, and pipes."""
    from huggingface_hub import constants, utils

    blobs = Path(constants.HF_HUB_CACHE, f"models--{name.replace('/', '--')}", "blobs")
    done, had_bars = threading.Event(), not utils.are_progress_bars_disabled()

    def megabytes() -> Iterator[int]:
        told = 0
        while not done.wait(0.2):
            with suppress(OSError):  # a file is renamed when it is whole
                size = sum(file.stat().st_size for file in blobs.iterdir()) // 10**6
                yield from range(told, size)
                told = max(told, size)

    watcher = threading.Thread(target=lambda: sum(counted(megabytes(), None, "MB")), daemon=True)
    tell(f"downloading {HUB}{name}")
    if had_bars:
        utils.disable_progress_bars()
    watcher.start()
    try:
        yield
    finally:
        done.set()
        watcher.join()
        if had_bars:
            utils.enable_progress_bars()


def _cause(error: BaseException) -> str:
    while True:
        status = getattr(getattr(error, "response", None), "status_code", None)
        if status in (401, 403, 404):
            return f"the hub has no such model, or not for you (HTTP {status})"
        if status is not None or error.__cause__ is None:
            return first_line(error)
        error = error.__cause__


def settings_in(folder: Path, name: str) -> dict[str, Any]:
    """Return a JSON object of a base, empty if it has no such file. Raises UserError."""
    try:
        found = json.loads((folder / name).read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise UserError(f"{folder / name} is damaged", "download or copy the model again")
    return found


def pools_first_token(folder: Path) -> bool:
    """Tell whether a model of sentence-transformers was trained to sum up a text in its first
    token."""
    pooling = settings_in(folder, _POOLING)
    return bool(pooling.get("pooling_mode_cls_token")) or pooling.get("pooling_mode") == "cls"


def digest_of(folder: Path, reads: Reads, title: str) -> str:
    """Return 32 hex digits of all files that decide what the base `title` computes.

    Raises UserError for a folder that is no model for these inputs, or one that would run code.
    """
    config = settings_in(folder, CONFIG)
    if not config:
        raise UserError(f"{title} has no {CONFIG}", "name the folder of a model of transformers")
    if "pretrained_cfg" in config:
        raise UserError(
            f"{title} is a model of timm, which is not supported",
            f"take one of transformers, such as {HUB}microsoft/resnet-50",
        )
    if _asks_for_more(config) or (folder / "adapter_config.json").exists():
        raise UserError(
            f"{title} asks for kernels, quantised weights, an adapter or files of its own",
            "take a model with plain weights in model.safetensors",
        )
    files = [folder / CONFIG, *_weights(folder, title)]
    found = [name for name in _PREPROCESSING[reads] if (folder / name).is_file()]
    if not found:
        raise UserError(
            f"{title} does not take {reads}: it has no {_PREPROCESSING[reads][0]}",
            "a table's text needs a model of text, and images a model of images",
        )
    # tokenizer.json has all that the older files have, and not every copy has these.
    names = found[:1] if found[0] == "tokenizer.json" else [*found, *_BESIDE_VOCABULARY]
    files += [path for name in (*names, _SETTINGS[reads]) if (path := folder / name).is_file()]
    parts = [*map(_file_digest, files), str(pools_first_token(folder))]
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()[:32]


def _asks_for_more(config: dict[str, Any]) -> bool:
    """Tell whether transformers would fetch a kernel from the hub, or read other files."""
    return any(
        key in ("transformers_weights", "quantization_config", "configuration_files")
        or ("implementation" in key and "/" in str(value))
        or (isinstance(value, dict) and _asks_for_more(value))
        for key, value in config.items()
    )


def _weights(folder: Path, title: str) -> list[Path]:
    names = [_WEIGHTS]
    if not (folder / _WEIGHTS).is_file():
        listed = settings_in(folder, _INDEX).get("weight_map")
        names = sorted(set(map(str, listed.values()))) if isinstance(listed, dict) else names
    plain = (re.fullmatch(r"[\w.-]+\.safetensors", n) and (folder / n).is_file() for n in names)
    if not (names and all(plain)):
        raise UserError(
            f"{title} has no weights as safetensors, and other formats can run code",
            "take another model, or convert one that you trust: model.save_pretrained(FOLDER)",
        )
    return [folder / name for name in names]


def _file_digest(path: Path) -> str:
    """Return the SHA-256 of a file. That of large weights is kept until the file changes."""

    def made() -> str:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    if path.stat().st_size < 1 << 24:
        return made()

    def write(file: Any) -> None:
        file.write(made().encode())

    kept = derived_file([path], "sha256", write)
    return made() if kept is None else kept.read_text("ascii")
