"""What earlier releases stored still opens: an archive per release, written by `write.py`."""
