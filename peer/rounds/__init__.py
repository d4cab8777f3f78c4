"""The round: its program and rules, which do no I/O, and their live drivers.

A period of rounds is ended by `Finisher` in `finisher.py`, which `rounds_for` in
`peer/runtime/start/drivers.py` chooses. A newcomer takes its first model by `most_suitable` in
`adoption.py`. A user's algorithm runs in `_round_of_algorithm` in `program.py`, and `Host` in
`peer/algorithms/host.py` calls its code.
"""
