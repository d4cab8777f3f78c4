"""Reads tables as people save them: the files of `formats`, and data frames.

Every format becomes a `table.Table` of typed columns. The room knows nothing of labels or models.

Cells are parsed by `date` and `number` in `spellings.py`, and `columns.py` settles the order of day
and month.

A new format is a function that returns a `Table`, as `read_arff` in `formats/arff.py` does. Give it
a branch of `_read` in `reading.py`, before the refusals of `formats/signatures.py`. Add its suffix
to `SUFFIXES`, and its limits of size to the generator of the reference.
"""
