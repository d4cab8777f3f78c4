"""The `peer` command, a file for each group of commands."""

from peer.cli import entry_points  # noqa: F401 - it must come before the slow imports
