"""The specs of data that a state remembers."""

from __future__ import annotations


def converted(spec: str) -> str:
    """Return a spec without the option `version`, which releases up to 0.8.0 took.

    The card of the state's model says all that this option did.
    """
    text, _, tail = spec.partition("#")
    options = tail.split("&")
    kept = [option for option in options if not option.startswith("version=")]
    if kept == options:
        return spec
    return f"{text}#{'&'.join(kept)}" if kept else text
