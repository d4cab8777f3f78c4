"""What every other folder may use: files, logs, progress, seeds, names and users' code."""
