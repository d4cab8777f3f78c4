"""Data that only the reader of tables can take. A source recognises them, and passes them on."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Literal, NamedTuple

from peer.data.sources.spec import Request


class Tabular(NamedTuple):
    """What a source returns in place of samples, if the data have rows with named cells.

    The `form` says what the `content` is:

        files            nothing; the request names the files
        frame            a data frame
        labelled frame   (frame, y) or (training frame, y, test frame, y)
        sites            by site, (frame,) or (training frame, test frame)
        labelled sites   by site, a labelled frame
        images           for each folder, (its name, paths of training images, paths of test images)
        texts            nothing; the request names the file

    Images and texts take this way only to a pretrained model, which reads them whole.
    """

    form: Literal["files", "frame", "labelled frame", "sites", "labelled sites", "images", "texts"]
    content: Any = None


def table_files(request: Request) -> Tabular:  # noqa: ARG001 - every source takes one
    """Stand for the files that a spec of tables names."""
    return Tabular("files")


def is_frame(value: object) -> bool:
    """Tell whether a value is a table of pandas, polars or pyarrow, or a dict of columns."""
    if isinstance(value, Mapping):
        return bool(value) and all(
            isinstance(column, Iterable)
            and hasattr(column, "__len__")
            and not isinstance(column, str | bytes | Mapping)
            and getattr(column, "ndim", 1) == 1
            for column in value.values()
        )
    return hasattr(type(value), "columns") and hasattr(value, "shape")
