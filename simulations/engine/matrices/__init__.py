"""What a worker does with all models at once: it holds, compares and mixes them."""
