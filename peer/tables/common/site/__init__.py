"""A site's part in the common models: the rows that it gives, and the candidates that it gets."""
