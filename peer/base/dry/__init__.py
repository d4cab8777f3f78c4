"""Runs a user's code so that it sees the user's files, and changes none of them.

`process.py` starts a process for it, which `child.py` serves. That works in a `mirror.py` of the
user's folders, so relative paths are safe whatever writes to them. `diversion.py` leads absolute
paths there, too, and Landlock has Linux refuse any write that gets past both.
"""
