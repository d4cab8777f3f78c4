"""`peer cache`: the features of pretrained models that this device keeps."""

from __future__ import annotations

from typing import Annotated

import typer

from peer.base.files.cache import cache_folder
from peer.errors import UserError
from peer.metrics.formatting import human_bytes
from peer.text.terminal import print


def cache(
    *, clear: Annotated[bool, typer.Option("--clear", help="Delete the features.")] = False
) -> None:
    """Show or clear the disk space that a pretrained model's cached features take."""
    from peer.data.pretrained.feature_cache import MOST_BYTES, cached_files

    size = 0
    for path in cached_files():
        try:
            size += path.stat().st_size
            if clear:
                path.unlink()
        except OSError as error:
            raise UserError(f"cannot use {path}: {error.strerror}", "check its owner") from None
    held = f"{human_bytes(size)} of features in {cache_folder()}"
    print(f"Deleted {held}." if clear else f"{held}, of {MOST_BYTES / 2**30:g} GiB at most.")
