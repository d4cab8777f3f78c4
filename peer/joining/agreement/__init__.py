"""The step before round 1 in which live peers fix one encoding of their tables.

`requests` asks one node, `contacts` keeps track of all, and `protocol` decides.
"""
