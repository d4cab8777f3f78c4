"""What a bootstrap node knows of its peers: indices, presence, results and the encoding."""
