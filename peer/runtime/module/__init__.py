"""A device whose module is not quite that of its federation: other bits, or new code."""
