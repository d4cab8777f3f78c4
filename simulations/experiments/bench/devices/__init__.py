"""What a device needs for a network of real size, beside a plain loop."""
