"""Makes `Sources` of the arguments of a call from Python."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from peer.base.files.user_files import parquet_parts, user_path
from peer.base.sources import Sources, is_object
from peer.base.user_code import takes, user_code_errors
from peer.data.dataset.dialect import FORMS
from peer.data.sources.objects import IMAGE_OPTIONS
from peer.data.sources.registry import OBJECT_OPTIONS
from peer.data.sources.spec import encoded
from peer.errors import UserError

DATA_OPTIONS = (*OBJECT_OPTIONS, *IMAGE_OPTIONS, "test")
"""The options of a spec that a call takes as arguments."""


def sources_of(data: Any, options: Mapping[str, Any], **code: Any) -> Sources:
    """Return the sources of a call's data, and of its `code`: model, task, step and evaluate.

    `data` is a spec, a path, or anything that a data function may return: a frame, arrays, loaders,
    or a dict of such by site. `options` are among `DATA_OPTIONS`. Raises UserError.
    """
    if isinstance(data, os.PathLike):
        path = user_path(os.fspath(data))
        has_images = path.is_dir() and not any(parquet_parts(path))
        data = "images:" * has_images + encoded(os.fspath(data))
    if not is_object(data):
        return Sources(_with_options(data, options), **code)
    written = _with_options("", options) or ""
    return Sources(data, options=written.removeprefix("#"), **code)


def checked_device(device: Any) -> str:
    """Return the name of a device that is there, for a name or a torch.device. Raises UserError."""
    from peer.compute.device import find_device

    found = find_device(str(device))
    return "cpu" if found.type == "cpu" else str(found)


def by_site(data: Any, count: int = 0) -> Any:
    """Return a list of sites' data, or what a function of the index gives for `count` sites, as a
    dict by name. Other functions are called, and other data stay as they are. Raises UserError."""
    if callable(data):
        if not takes(data, 0) and not (count and takes(data, 1)):
            raise UserError(
                "data: the function needs arguments", "call it, and give its results in a dict"
            )
        with user_code_errors("data: the function failed"):
            data = data() if takes(data, 0) else [data(index) for index in range(count)]
    if isinstance(data, list):
        return {str(index): site for index, site in enumerate(data)}
    return data


def _with_options(spec: str | None, options: Mapping[str, Any]) -> str | None:
    for key, value in options.items():
        values = list(value) if isinstance(value, list | tuple) else [value]
        if value is None or not values:
            continue
        if spec is None:
            raise UserError(f"{key} describes data, and none are given", "give data, too")
        if not all(isinstance(part, str | int | float) for part in values):
            form = f"{FORMS[key][0]!r}, or a list of such" if key in FORMS else "a text or a list"
            raise UserError(f"{key} cannot be of type {type(value).__name__}", f"give {form}")
        written = "|".join(map(_rule_text if key in FORMS else encoded, map(str, values)))
        spec += f"{'&' if '#' in spec else '#'}{key}={written}"
    return spec


def _rule_text(rule: str) -> str:
    """A rule has its own escapes, which must stay."""
    return rule.replace("#", "%23").replace("&", "%26")
