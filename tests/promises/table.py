"""Which promise holds for which kind of code.

A row is a function of `rows.py`. Its two lines are for sites that give a `pair` of loaders, and for
those that give a `triple` with a validation loader. An entry is `ok`, or a name of `NOT_OK`: a
known fault in small letters, or a refusal in capitals.
"""

from tests.promises.cells import Refusal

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
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_between_two_sites
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_harm_by_averaging_with_a_blend
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok

no_false_gain_at_a_low_rate
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_false_gain_with_pretrained_vectors
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok

scored_is_loaded_in_a_simulation
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_on_devices
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_with_augmentation
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_with_pretrained_vectors
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_with_an_infinite_mask
  pair    ok           ok           ok           ok           ok           ok           APP-MASK
  triple  ok           ok           ok           ok           ok           ok           APP-MASK
scored_is_loaded_if_the_measure_fuses_layers
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
scored_is_loaded_if_the_measure_rounds_weights
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok

no_tensor_changes_in_a_simulation
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_tensor_changes_on_devices
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_file_changes
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
no_setting_of_torch_changes
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok

a_worse_renewal_is_not_taken
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
a_failing_step_ends_no_device
  pair    ok           ok           ok           ok           ok           ok           APP-FAILS
  triple  ok           ok           ok           ok           ok           ok           APP-FAILS

a_gpu_gives_the_same_results
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
a_gpu_leaves_an_attribute_on_the_cpu
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
a_gpu_keeps_its_attribute_when_loaded
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
a_gpu_holds_a_frozen_base_once
  pair    ok           ok           ok           ok           ok           ok           ok
  triple  ok           ok           ok           ok           ok           ok           ok
"""

BEGIN_WITH_TRIPLE = {
    "no_harm_with_augmentation",
    "scored_is_loaded_with_augmentation",
    "no_harm_by_averaging_with_a_blend",
    "no_false_gain_with_pretrained_vectors",
    "no_tensor_changes_on_devices",
    "scored_is_loaded_on_devices",
    "a_worse_renewal_is_not_taken",
    "a_failing_step_ends_no_device",
    "scored_is_loaded_with_an_infinite_mask",
    "scored_is_loaded_if_the_measure_rounds_weights",
    "a_gpu_keeps_its_attribute_when_loaded",
}
"""CI runs the cells of a row like the black squares of a chessboard, and `make release` the others.
These rows begin in their second line. Rows that share a run of `runs.py` begin alike."""

NOT_OK = {
    "APP-MASK": Refusal(
        "initial array '4' is not finite",
        "reference/flower.md",
        "an initial array that is not finite",
    ),
    "APP-FAILS": Refusal(
        "the app cannot train .* OSError", "guides/flower.md", "for up to three rounds in a row"
    ),
}
