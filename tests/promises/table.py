"""Which promise holds for which kind of code.

A row is a function of `rows.py`. Its two lines are for sites that give a `pair` of loaders, and for
those that give a `triple` with a validation loader. An entry is `ok`, or a name of `NOT_OK`: a
known fault in small letters, or a refusal in capitals.
"""

from panmesh import UserError
from tests.promises.cells import Fault, Refusal

TABLE = """
loaders   built-in     module       step         evaluate     both         lightning    flower

no_harm_among_three_devices
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_when_the_partner_restarts
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_when_the_partner_leaves
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_with_augmentation
  pair    ok           ok           unmatched    ok           ok           ok           ok
  triple  ok           ok           unmatched    ok           ok           ok           ok
no_harm_between_two_sites
  pair    ok           ok           no-fallback  no-fallback  no-fallback  no-fallback  ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_by_averaging_with_a_blend
  pair    ok           ok           no-fallback  no-fallback  no-fallback  no-fallback  ok
  triple  ok           ok           ok           ok           ok           ok           ok

no_false_gain_at_a_low_rate
  pair    ok           momentum     momentum     momentum     momentum     momentum     momentum
  triple  ok           momentum     momentum     momentum     momentum     momentum     momentum
no_false_gain_with_pretrained_vectors
  pair    ok           ok           ok           ok           wiped        ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok

scored_is_loaded_in_a_simulation
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_on_devices
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_with_augmentation
  pair    ok           ok           unscored     ok           ok           ok           ok
  triple  ok           ok           unscored     ok           ok           ok           ok
scored_is_loaded_with_pretrained_vectors
  pair    ok           ok           ok           ok           aliased      ok           ok
  triple  ok           ok           ok           ok           aliased      aliased      ok
scored_is_loaded_with_an_infinite_mask
  pair    ok           MASK         MASK         MASK         diverged     MASK         APP-MASK
  triple  ok           MASK         MASK         MASK         diverged     diverged     APP-MASK
scored_is_loaded_if_the_measure_fuses_layers
  pair    ok           ok           ok           fused        fused        ok           ok
  triple  ok           ok           ok           fused        fused        fused        ok
scored_is_loaded_if_the_measure_rounds_weights
  pair    ok           ok           ok           rounded      rounded      ok           ok
  triple  ok           ok           ok           rounded      rounded      untrainable  ok

no_tensor_changes_in_a_simulation
  pair    ok           ok           ok           ok           overwritten  ok           ok
  triple  ok           ok           ok           ok           overwritten  overwritten  ok
no_tensor_changes_on_devices
  pair    ok           ok           ok           ok           overwritten  ok           ok
  triple  ok           ok           ok           ok           overwritten  overwritten  ok
no_file_changes
  pair    ok           ok           ok           ok           ok           ok           file-alone
  triple  ok           ok           ok           ok           ok           ok           file-alone
no_setting_of_torch_changes
  pair    tf32-off     tf32-off     tf32-off     tf32-off     tf32-off     tf32-off     ok
  triple  tf32-off     tf32-off     tf32-off     tf32-off     tf32-off     tf32-off     ok

a_worse_renewal_is_not_taken
  pair    ok           ok           ok           ok           ok           ok           worse-taken
  triple  ok           ok           ok           ok           ok           ok           worse-taken
a_failing_step_ends_no_device
  pair    ok           ok           ok           ok           ok           ok           APP-FAILS
  triple  ok           ok           tuning-ends  ok           tuning-ends  tuning-ends  APP-FAILS

a_gpu_gives_the_same_results
  pair    ok           ok           ok           ok           ok           reshuffled   ok
  triple  ok           ok           ok           ok           ok           ok           ok
a_gpu_leaves_an_attribute_on_the_cpu
  pair    ok           ok           moved        ok           moved        moved        ok
  triple  ok           ok           moved        ok           moved        misblamed    ok
a_gpu_keeps_its_attribute_when_loaded
  pair    ok           ok           left-behind  ok           left-behind  left-behind  ok
  triple  ok           ok           left-behind  ok           left-behind  left-behind  ok
a_gpu_holds_a_frozen_base_once
  pair    ok           base-copied  base-copied  base-copied  base-copied  base-copied  ok
  triple  ok           base-copied  base-copied  base-copied  base-copied  base-copied  ok
"""

_HARM = AssertionError, "ends far below training alone"
_FALSE_GAIN = AssertionError, "is told a false gain"
_TWO_DEVICES = "Expected all tensors to be on the same device"

NOT_OK = {
    "unmatched": Fault("a step that augments its inputs averages with everybody", *_HARM),
    "unscored": Fault("a step that augments its inputs gets no scores", AssertionError, "no score"),
    "no-fallback": Fault(
        "without a validation loader, a site has no model to fall back on", *_HARM
    ),
    "momentum": Fault("outer momentum speeds up all networks but the model alone", *_FALSE_GAIN),
    "wiped": Fault("the model alone begins with zeros for a factory's loaded tensor", *_FALSE_GAIN),
    "aliased": Fault(
        "networks share a factory's loaded tensor, so loading one changes the others",
        AssertionError,
        "and loads",
    ),
    "overwritten": Fault(
        "a factory's loaded tensor is trained in place", AssertionError, "a tensor of the user's"
    ),
    "diverged": Fault("a constant mask with -inf counts as divergence", UserError, "diverged"),
    "fused": Fault(
        "the step is blamed for layers that the measure fuses", UserError, "step removes"
    ),
    "rounded": Fault("a measure in inference mode spoils the module", ValueError, "inference"),
    "untrainable": Fault(
        "a validation_step in inference mode spoils the training", UserError, "Inference tensors"
    ),
    "file-alone": Fault(
        "the model alone writes the app's files", AssertionError, "has replaced a file"
    ),
    "tf32-off": Fault("a run on a GPU turns TF32 off for good", AssertionError, r"changed: TF32\."),
    "worse-taken": Fault("an app's renewals are not compared", AssertionError, "worse renewal"),
    "tuning-ends": Fault(
        "tuning calls the step with t = 1, whose failure ends the device",
        UserError,
        "the training step failed: OSError",
    ),
    "reshuffled": Fault(
        "on a GPU, a LightningModule gets its batches in another order", AssertionError, "not close"
    ),
    "misblamed": Fault(
        "the measure gets the CPU's attributes on the GPU, and Lightning's _device is blamed",
        UserError,
        "has done to _device",
    ),
    "moved": Fault("the measure gets the CPU's attributes on the GPU", UserError, _TWO_DEVICES),
    "left-behind": Fault(
        "a loaded network has the GPU's attributes on the CPU", RuntimeError, _TWO_DEVICES
    ),
    "base-copied": Fault("each network takes its frozen base to the GPU", AssertionError, "copies"),
    "MASK": Refusal(
        "values in .*mask that are not finite", "reference/data/own-code.md", "are not finite"
    ),
    "APP-MASK": Refusal(
        "initial array '4' is not finite", "guides/flower.md", "an initial array that is not finite"
    ),
    "APP-FAILS": Refusal(
        "the app cannot train .* OSError", "guides/flower.md", "for up to three rounds in a row"
    ),
}
