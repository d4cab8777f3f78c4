"""Whom to learn with. `base` has the protocol of a matcher; `panm` has the paper's method, `auto`
those of panmesh, and `rivals` the others.

Pure: numbers in, choices out. May import numpy, `peer.errors` and `peer.base.rng`; no sockets, no
clock, no torch.
"""
