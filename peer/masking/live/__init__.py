"""Masked sums among live peers."""
