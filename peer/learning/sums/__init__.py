"""Models that a federation fits from nothing but sums over its members.

Each is a program without I/O: a generator of `rows.Sum` requests. `docs/sums.md` explains them.
"""
