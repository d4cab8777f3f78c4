"""Models that a federation fits from nothing but sums over its members.

Each is a program without I/O: a generator of `peer.masking.requests.Sum`. See `sums.md`.
"""
