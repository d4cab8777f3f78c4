"""What any release has stored still opens, and what the last one's manual shows still works.

The stores are archives, named by their release's commit. Never write one again with later code.
When you move a class that a pickled estimator, module or card names, add its path to
`peer/migrate/pickles.py`. `peer/export/modules.py` stays where it is, since exported programs name
its classes.

For a new release, pack the stores with `write_sums.py`, `write_groups.py`, `write_own_code.py`,
`write_measured.py`, `write_fleet.py` and `write_studies.py`. Add the archives to the matching test
of stores. Replace `surface.txt` by the output of `surface.py`, and empty `WITHDRAWN` in
`test_surface.py` and `CORRECTIONS` in `drawn/`.
"""
