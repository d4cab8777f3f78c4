"""The meeting point of a federation, which can also coordinate it: CFL is in `methods.cfl`."""

# This imports panmesh's `peer`, not a peer.py of the working directory. `peer` in turn names the
# clash if this package hides a user's folder bootstrap.
import panmesh  # noqa: F401
