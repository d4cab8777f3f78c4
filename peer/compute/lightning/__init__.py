"""Trains and measures a LightningModule under Lightning's own Trainer, one epoch in each round.

Nothing here imports Lightning. The user's objects tell which of its two packages they come from.
"""
