"""What calls from Python share: a program's objects, its warnings and errors, and progress.

The objects become `Sources` in `peer/base/sources.py`, and `python_call` in `calls.py` words the
errors.
"""
