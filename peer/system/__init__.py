"""All that differs between Linux, macOS and Windows. No other folder asks which of them it is on.

Nothing here imports another folder of panmesh, and what fails raises OSError.
"""
