"""The `bootstrap` command, a file for each group of commands."""

from functools import partial

from peer.cli.entry_points import attribute

__getattr__ = partial(attribute, __name__)
