"""The sources that --data can name, and the registry of them."""
