"""How a live peer holds, spreads and fits the common models."""
