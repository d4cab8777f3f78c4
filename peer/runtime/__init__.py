"""The life of a peer's process: its start, its data, its health and its metrics."""
