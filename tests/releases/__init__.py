"""What earlier releases stored still opens: an archive per release, written by `write.py`.

When you move a documented module, add its old path to `peer/compat.py`. Do the same for a class
that a pickled estimator, module or card names. `peer/export/modules.py` stays where it is, since
exported programs name its classes.

For a new release, save the output of `surface.py` in `surfaces/`. Pack the stores with
`write_sums.py`, `write_groups.py`, `write_own_code.py`, `write_measured.py` and `write_fleet.py`,
and with `write.py` and `write_tickets.py` for what those do not cover. Add the archives to the
matching test of stores, and the commit to `test_wire.py`. Add the release to `programs.py`, and
record what its short programs answer, with their exit codes. Never regenerate any of them with
later code.
"""
