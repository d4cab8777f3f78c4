"""The masked sum: members learn the total of their numbers, and nothing of a single member's.

This room is loaded on use. Its programs do no I/O; `live` carries their messages.
"""
