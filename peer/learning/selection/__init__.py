"""Ends a period with one network, chosen by the score that the user's own code gives."""
