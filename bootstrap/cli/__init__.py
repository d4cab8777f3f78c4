"""The `bootstrap` command, a file for each group of commands."""

import peer.cli.entry_points  # noqa: F401 - it must come before the slow imports
