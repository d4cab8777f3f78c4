"""Writes, reads, sums up and merges the run directories of `peer.storage.run_directory`."""
