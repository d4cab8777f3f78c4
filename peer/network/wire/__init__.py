"""What travels between nodes: messages, vectors, schemas and addresses."""
