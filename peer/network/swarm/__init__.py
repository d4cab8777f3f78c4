"""Who is present: membership and failure detection (SWIM), and the search for other peers."""
