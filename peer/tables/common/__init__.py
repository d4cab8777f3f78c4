"""Models that a federation fits from nothing but sums over its members.

Each is a program without I/O: a generator of `peer.masking.requests.Sum`.

`common` fits a `linear` model and then boosted `trees`, each once for every fold of the `rows`. The
same sums thus carry a cross-validation, which chooses the penalty, the number of trees and the
weights of the ensemble. Each site then makes its `personal` forms of both.
docs/reference/methods.md has the limits, under "Common models".
"""
