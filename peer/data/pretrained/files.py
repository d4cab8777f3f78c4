"""The files of a base in a folder: which of them count, and their digest."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from peer.base.files.cache import derived_file
from peer.base.files.user_files import parse_json, text_of, user_path
from peer.base.user_code import import_module
from peer.data.dataset.card import Reads
from peer.errors import UserError, install
from peer.plan.catalog import HUB, HUB_NAME
from peer.wording import flag

CONFIG: Final = "config.json"
WEIGHTS, INDEX = "model.safetensors", "model.safetensors.index.json"
POOLING, MODULES = "1_Pooling/config.json", "modules.json"
PROMPTS = "config_sentence_transformers.json"
LENGTH = "sentence_bert_config.json"
"""It has the `max_seq_length` of sentence-transformers. No digest covers it, so no feature may
depend on it."""
PREPROCESSING: Final[dict[Reads, tuple[str, ...]]] = {
    "text": (
        "tokenizer.json", "vocab.txt", "vocab.json", "spiece.model", "sentencepiece.bpe.model",
        "tokenizer.model",
    ),
    "images": ("preprocessor_config.json",),
}  # fmt: skip
"""The files that say how inputs are prepared; a base has at least one."""
SETTINGS: Final = {"text": "tokenizer_config.json", "images": "processor_config.json"}
BESIDE_VOCABULARY: Final = ("merges.txt", "added_tokens.json", "special_tokens_map.json")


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
            flag("model", model) + " is neither a folder nor the name of a model",
            "write hf:OWNER/NAME, or hf:FOLDER with config.json and model.safetensors in it",
        )
    return None


def require_extra(*others: str) -> None:
    """Raise UserError without the packages that pretrained models need."""
    if not all(map(find_spec, ("transformers", "peft", *others))):
        raise UserError("pretrained models need extra packages", install("pretrained"))


def settings_in(folder: Path, name: str, kind: type = dict) -> Any:
    """Return a JSON object of a base, or a `list` of objects; empty if it has no such file.
    Raises UserError."""
    try:
        if not (folder / name).exists():
            return kind()
        found = parse_json(text_of(folder / name, "the model's file"))
    except (OSError, ValueError, UserError):
        found = None
    objects = found if kind is list and isinstance(found, list) else [found]
    if not isinstance(found, kind) or not all(isinstance(own, dict) for own in objects):
        raise UserError(f"{folder / name} is damaged", "download or copy the model again")
    return found


def digest_of(parts: Iterable[str]) -> str:
    """Return the 32 hex digits that stand for a base with these files and this pooling."""
    return hashlib.sha256(" ".join(parts).encode()).hexdigest()[:32]


def model_files(folder: Path, reads: Reads, title: str) -> list[Path]:
    """Return all files that decide the last states of the base `title`.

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
    found = [name for name in PREPROCESSING[reads] if (folder / name).is_file()]
    if not found:
        raise UserError(
            f"{title} does not take {reads}: it has no {PREPROCESSING[reads][0]}",
            "a table's text needs a model of text, and images a model of images",
        )
    # tokenizer.json has all that the older files have, and not every copy has these.
    names = found[:1] if found[0] == "tokenizer.json" else [*found, *BESIDE_VOCABULARY]
    return files + [path for name in (*names, SETTINGS[reads]) if (path := folder / name).is_file()]


def _asks_for_more(config: dict[str, Any]) -> bool:
    """Tell whether transformers would fetch a kernel from the hub, or read other files."""
    return any(
        key in ("transformers_weights", "quantization_config", "configuration_files")
        or ("implementation" in key and "/" in str(value))
        or (isinstance(value, dict) and _asks_for_more(value))
        for key, value in config.items()
    )


def weight_names(folder: Path) -> list[str]:
    """Return the one file of weights, or the shards of the index; none unless all are safetensors.
    Raises UserError."""
    listed = None if (folder / WEIGHTS).is_file() else settings_in(folder, INDEX).get("weight_map")
    names = sorted(set(map(str, listed.values()))) if isinstance(listed, dict) else [WEIGHTS]
    return names if all(re.fullmatch(r"[\w.-]+\.safetensors", name) for name in names) else []


def _weights(folder: Path, title: str) -> list[Path]:
    names = weight_names(folder)
    if not (names and all((folder / name).is_file() for name in names)):
        raise UserError(
            f"{title} has no weights as safetensors, and other formats can run code",
            "take another model, or convert one that you trust: model.save_pretrained(FOLDER)",
        )
    return [folder / name for name in names]


def file_digest(path: Path) -> str:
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
