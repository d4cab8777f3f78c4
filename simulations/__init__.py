"""The laboratory: federations on one machine, real or in one process, and reports about them.

Imports `peer` and `bootstrap`; nothing imports it.
"""

from panmesh import _import_own

# With `peer`, which panmesh imports: a user's bootstrap.py must not take its place later.
_import_own("bootstrap")
