"""Tables and bars for the terminal, by rich."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from typing import Any

import rich.console
from rich.console import ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.text import Text

from peer.text.characters import harmless


class Console(rich.console.Console):
    """A console to which a string is text: it has no [markup], :emoji: or control characters.

    Styles are given by `rich.text.Text`.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(markup=False, emoji=False, **options)

    def render_str(self, text: str, **options: Any) -> Text:
        """Convert a string. Tables measure their cells by this, so their columns stay aligned."""
        options.update(markup=False, emoji=False)
        return super().render_str(harmless(text), **options)

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """Render anything. Every part of it passes here, however deeply it is nested."""
        if isinstance(renderable, Text) and harmless(renderable.plain) != renderable.plain:
            renderable = renderable.copy()
            renderable.plain = harmless(renderable.plain)
        return super().render(renderable, options)


@cache
def shared_console() -> Console:
    """Return the console of standard output on which lines appear above a live table."""
    return Console()
