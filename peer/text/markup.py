"""Text within HTML and SVG that the code puts together."""

from __future__ import annotations

import html

from peer.text.characters import harmless


def escape(text: str) -> str:
    """Return `text` for the content of an element, or for an attribute in quotes."""
    return html.escape(harmless(text))
