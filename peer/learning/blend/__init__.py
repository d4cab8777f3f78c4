"""What a peer makes of the federated model on its device: the blend, and the verdict."""
