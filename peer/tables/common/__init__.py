"""Models that a federation fits from nothing but sums over its members.

Each is a program without I/O: a generator of `rows.Sum` requests. `sums.md` explains them.
"""
