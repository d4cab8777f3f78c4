"""Which format the ending of a file's name stands for."""

from __future__ import annotations

from pathlib import Path

from peer.errors import UserError

FORMATS = {".safetensors": "safetensors", ".pt2": "torch", ".onnx": "onnx"}


def format_of(out: Path, form: str | None = None, *, adapter: bool = False) -> str:
    """Return `form`, or else the format that the ending of `out` names; an `adapter` is a folder
    without one. Raises UserError."""
    chosen = form or FORMATS.get(out.suffix) or ("peft" if adapter and not out.suffix else None)
    if chosen is None:
        raise UserError(
            f"the ending of {out} names no format", f"use {', '.join(FORMATS)}, or name the format"
        )
    return chosen
