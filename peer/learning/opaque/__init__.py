"""A module that the user's step trains on the user's loader.

Nothing here calls `forward`, looks into a batch or makes up a sample. `peer.learning.measured`
scores such a module by the user's `evaluate`.
"""
