"""A device whose module is not quite that of its federation: other bits, or new code.

`ModuleKeeper` in `keeper.py` deals with new code, and `InitialWeights` in `initial.py` with other
bits.
"""
