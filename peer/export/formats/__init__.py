"""The forms in which a model leaves panmesh: torch modules, programs, and an app's arrays."""
