"""The readers of table files, one for each family of formats, and what tells them apart."""
