"""Pages of HTML from templates."""

from __future__ import annotations

from typing import Any

import jinja2

from peer.text.characters import harmless


class _Page(jinja2.Template):
    def render(self, *arguments: Any, **values: Any) -> str:
        return harmless(super().render(*arguments, **values))


class Environment(jinja2.Environment):
    """Templates that escape every value, and whose pages have no control characters."""

    template_class = _Page

    def __init__(self, **options: Any) -> None:
        super().__init__(autoescape=True, **options)
