"""`python -m bootstrap`: the same as the `bootstrap` command."""

from bootstrap.cli.main import main

main()
