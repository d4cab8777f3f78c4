"""Data for a user's module: the loaders make the batches, and the module says what it takes."""
