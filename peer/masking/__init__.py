"""The masked sum: members learn the total of their numbers, and nothing of a single member's.

This room is loaded on use. Its programs do no I/O; `live` carries their messages.

A sum for the common models takes this way:

1. `common_models` in `peer/tables/common/common.py` is a program that yields requests for sums. A
   simulation gives one such program the rows of all sites: see `fit_common` in
   `simulations/populations/common_fit.py`.
2. Live, `Session` in `session.py` answers each request with the other members, and `LiveSums` in
   `peer/tables/common/live/service.py` carries its messages.
3. `SummedModels` in `peer/tables/common/site/summed.py` makes a site's candidates of the result.

A new sum needs a line in `SUMS` in `tests/privacy/test_solving.py`, which says why no member can
solve it for another's figure.
"""
