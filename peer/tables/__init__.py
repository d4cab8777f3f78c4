"""Everything that only tables need, from reading a file to the models from sums.

This room is loaded on use. A device with a module or a Flower app runs without it.
"""
