"""How a peer's process is doing, the limits of that process, and whom it tells."""
