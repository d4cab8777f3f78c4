"""What both data and learning need of torch: the built-in architectures, and the device."""
