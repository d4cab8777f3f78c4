"""What is written to and read from disk: atomic, checksummed, secret, or named by a person."""
