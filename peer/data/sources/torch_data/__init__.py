"""A user's torch Dataset or DataLoader: its samples, and the names of its classes."""
