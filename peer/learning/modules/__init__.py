"""Torch modules as panmesh holds them: built from the seed, flat, partly frozen, or adapted."""
