"""Importing this does once, in the fork server, what every peer would do alike at its start."""

from peer.cli.main import app
from peer.storage.runs.writer import provenance

# Typer makes the validators of the options when it first parses them. This runs no command.
app.build().make_context("peer", ["--state", "unused"], resilient_parsing=True)
provenance()
