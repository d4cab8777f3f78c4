"""`python -m bootstrap`: the same as the `bootstrap` command."""

import panmesh  # noqa: F401  # imports panmesh's `peer`, not a peer.py of the working directory
from bootstrap.cli.main import main

main()
