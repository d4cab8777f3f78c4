"""The masked sum among members: masks, meetings and steps, without I/O. See `sums.md`."""
