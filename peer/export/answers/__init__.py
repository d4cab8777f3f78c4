"""What becomes of a model's outputs: text, intervals, and the answer at a threshold."""
