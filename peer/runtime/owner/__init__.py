"""How a device keeps to what its owner has agreed to."""
