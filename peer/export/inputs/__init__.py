"""Inputs for a model that has learned: read as in training, and matched with its card."""
