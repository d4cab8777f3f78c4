"""From what a source has read to a `Dataset`: checks, splits, and the encoding."""
