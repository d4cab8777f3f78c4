"""The commands of `peer`. Each imports what is slow to load only when it runs."""
