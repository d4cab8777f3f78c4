"""The experiment on sites where the user's `evaluate` gives every score."""
