"""What a peer makes of the federated model on its device: the blend, and the verdict.

The manual calls a blend an ensemble. A verdict takes this way:

1. `BlendStage` in `stage.py` wraps the learner. Beside the rounds, `OwnModels` in
   `alone/own_models.py` makes the site's model alone. A blend weighs the candidates on validation
   rows: the federated model, its tuned forms and the model alone. `TableCandidates` in
   `peer/tables/models/candidates.py` adds a linear model and trees.
2. At the end, `compare` in `comparison.py` scores the final model and the model alone on the test
   rows. It returns a `Verdict` in `peer/metrics/verdict.py`, which goes with the learner's scores
   into that round's line of `metrics.jsonl`.
3. `Reporter` in `peer/runtime/health/reporting.py` gives it to `Conclusions` in
   `peer/joining/errands.py`, for the bootstrap node.
4. Observers, such as `peer status`, collect verdicts in `FederationLog` in
   `peer/observing/federation_log.py`. `peer/metrics/verdict_text.py` puts them into words for
   `peer/views/status_text.py` and `peer/views/web/status.py`.

A new candidate takes two files. Write an `Estimator` and the function that fits it, as `Linear` and
`fit_linear` in `peer/tables/models/estimators.py` do, and add their `Recipe` to `RECIPES` there.
Append `"name": EstimatorCandidate(is_own=True)` to `CANDIDATES` in `candidates.py`. A name has
small letters and hyphens. Checkpoints, exports and verdicts follow that table. An own candidate
becomes part of the model alone.
"""
