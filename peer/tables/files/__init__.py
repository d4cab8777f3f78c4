"""Reads tables as people save them: the files of `formats`, and data frames.

Every format becomes a `table.Table` of typed columns. The room knows nothing of labels or models.
"""
