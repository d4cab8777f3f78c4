"""The meeting point of a federation, which can also coordinate it: CFL is in `methods.cfl`."""
