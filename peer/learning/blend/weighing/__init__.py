"""How a site makes its candidates, measures them, and chooses their weights."""
