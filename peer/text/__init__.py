"""The guard by which users' text stays text: in a terminal, a page, a figure or a CSV file.

`characters` says what is harmless. Each other file is the only way to one kind of output, and CSV
has `peer.base.files.spreadsheet`. tests/peer/text/test_writers.py finds writers that go past them.
"""
