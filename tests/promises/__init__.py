"""What panmesh promises about users' code, for every kind of that code.

A promise is a row of `table.py`. A cell passes, or is a refusal that the manual names, or is a
strict `xfail` that names its fault. To add a row, write one function in `rows.py`, and give the
table its name and two lines. A cell without an entry fails. When you mend a fault, write `ok` in
its cells. `pytest tests/promises -m '' -rx` runs all cells, and names the known faults.
"""
