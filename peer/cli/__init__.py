"""The `peer` command and what a person sees of it. May import every room."""

from functools import partial

from peer.compat.entry_points import attribute

__getattr__ = partial(attribute, __name__)
