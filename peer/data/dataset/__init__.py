"""A data set in memory: its samples, classes, schema and model card, and how it is split."""
