"""Predictions over HTTP: the server, its routes, and which model answers."""
