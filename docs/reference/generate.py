"""Write the pages of reference that follow from the code.

They are those of commands, keys, the Python API, exit codes, limits of size and formats.

    python docs/reference/generate.py [--check]

`make docs` runs it. A key, an option or a command without a description ends it with exit code 1,
so that the reference stays complete. With --check (`make check`) it writes nothing, and a page that
is not as the code ends it so, too.
"""

from __future__ import annotations

import sys
from pathlib import Path

from generator.api import api_page
from generator.commands import command_pages
from generator.exit_codes import exit_codes_page
from generator.formats import formats_page
from generator.keys import plan_page, scenario_page
from generator.limits import limits_page
from generator.markup import IncompleteError

HERE = Path(__file__).parent


def main(*, check: bool) -> None:
    """Write every page, or check that it is as the code. Exits with 1 where something is wrong."""
    try:
        text_by_name = pages()
    except IncompleteError as error:
        sys.exit(f"error: {error}")
    for name, text in text_by_name.items():
        page = HERE / name
        if not check:
            page.write_text(text, encoding="utf-8")
        elif not page.exists() or page.read_text(encoding="utf-8") != text:
            sys.exit(f"error: {page} is not as the code\nhint: make docs writes it")


def pages() -> dict[str, str]:
    """Return the pages, by file name. Raises IncompleteError."""
    return {
        **command_pages(),
        "plan.md": plan_page(),
        "scenario.md": scenario_page(),
        "api.md": api_page(),
        "exit-codes.md": exit_codes_page(),
        "limits.md": limits_page(),
        "formats.md": formats_page(),
    }


if __name__ == "__main__":
    main(check="--check" in sys.argv[1:])
