"""Local training and the blend. A model leaves this folder as one flat float32 vector.

A user's module takes this way from `run(data=loaders, model=Net)` to a round of training:

1. `sources_of` in `peer/runtime/python/objects.py` wraps the objects as `Sources`, which hold the
   texts of `--data` and `--model` when a command is run.
2. `read_for_module` in `peer/data/sources/own_module/reader.py` reads every sample once. `Probe` in
   `peer/data/sources/own_module/probing.py` then tries the module on a few batches, to find how it
   is called and what it learns.
3. `blending_learner` in `from_samples.py` builds the module, and gives it to `TorchLearner` in
   `training/torch_learner.py`. `FlatWeights` in `modules/flat.py` makes its tensors views of the
   one vector that peers exchange.
4. In the learner's `fit`, `Feed` in `training/feed.py` draws the batches, and `Caller` in
   `modules/calling.py` passes them to `forward`. With `train=` or a LightningModule, `OwnStep` in
   `training/own_step/step.py` runs the user's code instead, on what `Feed.for_step` gives it.
5. Before round 1, `race` in `peer/rounds/race.py` chooses the optimiser and its rate, by what
   `error_of` in `race.py` measures at each site.
6. Under `auto`, `GatedPanm` in `peer/matching/auto/gated_panm.py` chooses whom to average with.
   `profile_of` in `insight.py` tells it what the site's classes look like.

With `run(train=, evaluate=)`, the way to a verdict passes through no probing code:

1. `with_measure` in `kinds/decision.py` decides whose measure counts. A LightningModule gets `Fit`
   in `peer/compute/lightning/fit.py` as its step.
2. `opaque_learner` in `measured/build.py` gives the site's loader to `OpaqueLearner` in
   `opaque/learner.py`. `Attributes` in `training/own_step/attributes.py` stores what the step sets.
3. `Measured` in `measured/learner.py` makes scores and matchers' losses of `evaluate`, and `Judge`
   in `measured/judge.py` makes its intervals.
4. `SelectionStage` in `selection/stage.py` chooses the final network, and makes the verdict. It
   needs only `Scored` in `selection/scored.py`, which `ScoredApp` in
   `flower/scored.py` is, too.

Which tensors of a module travel is decided by `manifest_of` in `modules/weights.py`. For all code,
`FinalStage` in `ending/stage.py` ends a period, `ModelAlone` in `ending/model_alone.py` makes the
model alone, and `Standing` in `ending/renewals.py` refuses a worse renewal.
"""
