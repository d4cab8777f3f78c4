"""How a device keeps to what its owner has agreed to.

`Floors` in `floors.py` says what a floor accepts, and `Guard` in `guard.py` when to ask the owner.
"""
