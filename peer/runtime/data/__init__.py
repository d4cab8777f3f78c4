"""A running device's data: read at its start, watched, and read again when they change."""
