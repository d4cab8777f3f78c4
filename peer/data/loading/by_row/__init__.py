"""Classes and splits under noise, where no row may have a say in what becomes of another."""
