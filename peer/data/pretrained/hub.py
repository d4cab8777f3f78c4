"""Finds a base in the hub's cache, and downloads it.

Only what the owner of the device has named is downloaded. A plan or an export may come from
anybody: what they name is only looked for.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.progress import counted, tell
from peer.base.user_code import first_line
from peer.data.dataset.card import BaseCard
from peer.data.pretrained import files
from peer.data.pretrained.files import CONFIG, MODULES, POOLING, PREPROCESSING, PROMPTS, WEIGHTS
from peer.errors import UserError
from peer.plan.catalog import HUB
from peer.wording import either, flag

_OLDER_TOKENISERS: Final = (*PREPROCESSING["text"][1:], *files.BESIDE_VOCABULARY)
_OF_POOLING: Final = (POOLING, MODULES, PROMPTS, f"[0-9]_*/{CONFIG}", f"[0-9]_*/{WEIGHTS}")
_DOWNLOADED: Final = (
    CONFIG, WEIGHTS, files.INDEX, *_OF_POOLING, *files.SETTINGS.values(), *_OLDER_TOKENISERS,
    PREPROCESSING["text"][0], *PREPROCESSING["images"], files.LENGTH,
)  # fmt: skip
"""Neither code nor a pickle is among them. Shards follow, as the index names them."""


def cached_folder(card: BaseCard) -> Path | None:
    """Return the folder of a base in the hub's cache, which has only the files that somebody has
    asked for."""
    from huggingface_hub import try_to_load_from_cache

    with suppress(OSError, ValueError):
        found = try_to_load_from_cache(card.name, CONFIG, revision=card.options.revision)
        return Path(found).parent if isinstance(found, str) else None
    return None


def hub_folder(card: BaseCard, *, download: bool) -> Path:
    """Return the folder of a base in the hub's cache. A commit there is completed, never updated.

    Raises UserError where it is not whole, and must not or cannot be downloaded.
    """
    folder, title = cached_folder(card), card.title
    lacking = _lacking(card, folder) if folder else {CONFIG}
    # These two seldom change the features, and a stored model may have been trained without them.
    is_usable = lacking <= {MODULES, PROMPTS}
    if lacking and download:
        try:
            return _downloaded(card, folder.name if folder else card.options.revision)
        except UserError:
            if not is_usable:
                raise
    if folder is None or not is_usable:
        state = f"may lack {shown(sorted(lacking))}" if folder else "is not"
        raise UserError(
            f"the model {title} {state} on this device, and is downloaded only if you agree",
            "to download it from huggingface.co, "
            + either("add ", python="use ")
            + flag("model", title)
            + "; or name a copy: "
            + flag("model", f"{HUB}FOLDER"),
        )
    if lacking:
        warn_once(
            f"{title} may lack {shown(sorted(lacking))} here; "
            + flag("model", title)
            + " downloads it"
        )
    return folder


def _lacking(card: BaseCard, folder: Path) -> set[str]:
    """Return the files that count for a base, are not in its folder, and may be on the hub."""
    from huggingface_hub import errors, get_cached_repo_tree, try_to_load_from_cache, utils

    wanted = [*files.weight_names(folder), files.SETTINGS[card.reads], PREPROCESSING[card.reads][0]]
    pools = card.reads == "text" and card.lora is None
    if card.reads == "text":
        wanted += _OF_POOLING if pools else [POOLING]
        wanted += () if (folder / PREPROCESSING["text"][0]).is_file() else _OLDER_TOKENISERS
    try:
        listed = [file.path for file in get_cached_repo_tree(card.name, revision=folder.name)]
        names = [*utils.filter_repo_objects(listed, allow_patterns=[*wanted, files.INDEX])]
    except errors.CachedRepoTreeNotFoundError:
        # transformers fetches single files, and notes those that the hub lacks.
        is_prepared = any((folder / name).is_file() for name in PREPROCESSING[card.reads])
        names = [*files.weight_names(folder), *[PREPROCESSING[card.reads][0]] * (not is_prepared)]
        for name in (POOLING, MODULES, PROMPTS) if pools else ():
            if try_to_load_from_cache(card.name, name, revision=folder.name) is None:
                names.append(name)
    if (folder / WEIGHTS).is_file():
        names = [name for name in names if name != files.INDEX]
    return {name for name in names if not (folder / name).is_file()}


def _downloaded(card: BaseCard, revision: str | None) -> Path:
    from huggingface_hub import get_cached_repo_tree, snapshot_download

    name = str(card.name)
    try:
        with _quiet("httpx", "httpx2", "huggingface_hub"), _shown(name):
            folder = Path(snapshot_download(name, revision=revision, allow_patterns=[*_DOWNLOADED]))
            # Without the hub, the client returns a cached folder as it is, and has no list of it.
            get_cached_repo_tree(name, revision=folder.name)
            snapshot_download(name, revision=folder.name, allow_patterns=files.weight_names(folder))
    except UserError:
        raise
    except Exception as error:  # the hub's client has its own errors, and those of its transport
        cause, hint = _cause(error, card)
        raise UserError(
            f"cannot download {card.title}: {cause}",
            f"{hint}, or copy the model here: " + flag("model", f"{HUB}FOLDER"),
        ) from None
    return folder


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


def _cause(error: BaseException, card: BaseCard) -> tuple[str, str]:
    """Return why a download has failed, and what may help."""
    from huggingface_hub import errors

    status = getattr(getattr(error, "response", None), "status_code", None)
    if isinstance(error, errors.GatedRepoError):
        hint = f"accept it at huggingface.co/{card.name} and set HF_TOKEN to your token"
        return "its makers ask you to accept a licence first", hint
    if isinstance(error, errors.RevisionNotFoundError):
        return f"it has no revision {card.options.revision}", "check the plan's pretrained.revision"
    if isinstance(error, errors.CachedRepoTreeNotFoundError):
        return "the hub does not answer, and the cached copy may lack files", "check the network"
    if status in (401, 403, 404):
        hint = "check the name, and HF_TOKEN for a private model"
        return f"the hub has no such model, or not for you (HTTP {status})", hint
    if status is None and error.__cause__ is not None:
        return _cause(error.__cause__, card)
    return first_line(error), "check the name and the network"
