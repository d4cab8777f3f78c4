"""What a peer keeps on disk: its state and its run directory.

A reader passes what it has read through `peer.migrate`, in memory. A starting device first copies
its state, then replaces one whole file at a time (`upgrade`). Each file has its own version, so any
mixture of old and new files is a valid state, and a crash loses nothing.
"""
