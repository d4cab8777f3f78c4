"""The methods of panmesh itself: `auto` in its two forms, and `kith`."""
