"""Runs a ServerApp against made-up replies, to learn what it does with real ones."""
