"""What a peer keeps on disk: its state and its run directory, and the migrations of both.

A reader converts what an earlier release wrote, in memory. A node that goes on writing first copies
its state (`originals`), then replaces one whole file at a time. Each file has its own version, so
any mixture of old and new files is a valid state, and a crash loses nothing.
"""
