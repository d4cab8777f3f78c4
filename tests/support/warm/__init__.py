"""Warm starts: the commands that tests run are forks of a process that has imported the libraries.

The tests start hundreds of commands, and each would spend seconds on importing torch and
scikit-learn. A fork is a true child of whoever asked for it, with its own exit code, streams and
signals. It also has the bulk of panmesh, of whichever release its search path names.

Forks share one hash seed and have these modules in `sys.modules`. A test to which that matters, or
which is about a command's start, has the mark `cold`. Linux only.
"""

WARM_PROGRAM = "warm_program.py"
"""The name that a test gives to a user's script, so that it and its children start warm."""
