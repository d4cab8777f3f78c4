"""What a site trains without the federation."""
