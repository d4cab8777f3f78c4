"""The promises. Each is one function of a `Column`, and `table.py` says what it gives for each.

A check that a known fault breaks has a message, by which the table tells that fault from others.
"""

import functools
import io

import numpy as np
import pytest
import torch

from tests.promises import habits, runs, task
from tests.promises.columns import Column

FAR = 0.25
"""So much accuracy is more than luck ever costs. The faults cost 0.4 or more."""
AVERAGING = 0.03
"""So much accuracy may come of averaging networks that have seen the same samples."""
ONE_SAMPLE = 0.011
"""Two computations of an accuracy may differ in a sample that lies on the boundary."""

ROWS = {}


def row(check):
    ROWS[check.__name__] = check
    return check


@functools.cache
def _accuracy_alone():
    """Return what a site reaches by its own loop, in which panmesh has no part."""
    program = Column("step", has_validation=False).program(habits.Plain(), [task.site(0)])
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(task.SEED)
        network = program.parts.layers()
        for t in range(1, 5):
            program.train(network, program.loaders(0)[0], t)
    accuracy = program.accuracy(network, task.site(0, tests=1000).test)
    assert accuracy > 0.85
    return accuracy


def _assert_no_harm(accuracies):
    worst, alone = min(accuracies), _accuracy_alone()
    assert worst > alone - FAR, f"a site ends far below training alone: {worst:.2f}, {alone:.2f}"


def _assert_no_gain(results, *, beyond):
    assert all(result.outcome is not None for result in results), "a site has no verdict"
    gain = max((result.lead for result in results if result.outcome == "gain"), default=0)
    assert gain <= beyond, f"a site is told a false gain of {gain:.2f}"


def _assert_scored_as_loaded(results):
    for result in results:
        assert result.told is not None, "a site is told no score"
        is_equal = result.told == pytest.approx(result.loaded, abs=ONE_SAMPLE)
        assert is_equal, f"a site is told {result.told:.2f}, and loads {result.loaded:.2f}"


def _assert_same_tensors(tensors):
    assert all(map(torch.equal, tensors.before, tensors.after)), (
        "a tensor of the user's has changed"
    )


# No harm: a site whose labels conflict with the others' never ends far below training alone.


@row
def no_harm_among_three_devices(column):
    _assert_no_harm(runs.a_partner_restarts_and_leaves(column).together)


@row
def no_harm_when_the_partner_restarts(column):
    _assert_no_harm(runs.a_partner_restarts_and_leaves(column).restart)


@row
def no_harm_when_the_partner_leaves(column):
    _assert_no_harm(runs.a_partner_restarts_and_leaves(column).leaving)


@row
def no_harm_with_augmentation(column):
    _assert_no_harm(result.loaded for result in runs.in_conflict(column, habits.Augmenting, 3))


@row
def no_harm_between_two_sites(column):
    _assert_no_harm(result.loaded for result in runs.in_conflict(column, habits.Plain, 2))


@row
def no_harm_by_averaging_with_a_blend(column):
    _assert_no_harm(result.loaded for result in runs.averaging_in_conflict(column))


# No false gain: sites with the very same training samples can learn nothing from each other.


@row
def no_false_gain_at_a_low_rate(column):
    _assert_no_gain(runs.with_the_same_samples(column), beyond=AVERAGING)


@row
def no_false_gain_with_pretrained_vectors(column):
    """After so few steps, the order of the samples alone makes a difference of several points."""
    results, _ = runs.devices_with_the_same_samples(column)
    _assert_no_gain(results, beyond=FAR)


# What is scored is what is loaded, by the user's own measure.


@row
def scored_is_loaded_in_a_simulation(column):
    results, _ = runs.among_files(column)
    _assert_scored_as_loaded(results)


@row
def scored_is_loaded_on_devices(column):
    renewal = runs.training_goes_bad_and_fails(column).renewal
    _assert_scored_as_loaded([*renewal.before, *renewal.after])


@row
def scored_is_loaded_with_augmentation(column):
    _assert_scored_as_loaded(runs.in_conflict(column, habits.Augmenting, 3))


@row
def scored_is_loaded_with_pretrained_vectors(column):
    results, _ = runs.with_pretrained_vectors(column)
    _assert_scored_as_loaded(results)


@row
def scored_is_loaded_with_an_infinite_mask(column):
    _assert_scored_as_loaded(runs.with_habit(column, habits.Masking))


@row
def scored_is_loaded_if_the_measure_fuses_layers(column):
    _assert_scored_as_loaded(runs.with_habit(column, habits.Fusing))


@row
def scored_is_loaded_if_the_measure_rounds_weights(column):
    _assert_scored_as_loaded(runs.with_habit(column, habits.Rounding))


# Nothing of the user's changes.


@row
def no_tensor_changes_in_a_simulation(column):
    _, tensors = runs.with_pretrained_vectors(column)
    _assert_same_tensors(tensors)


@row
def no_tensor_changes_on_devices(column):
    _, tensors = runs.devices_with_the_same_samples(column)
    _assert_same_tensors(tensors)


@row
def no_file_changes(column):
    """A file that the program saves holds what it would hold if no model were trained alone."""
    _, files = runs.among_files(column)
    assert files.before.items() <= files.after.items()
    saved = files.after.keys() - files.before.keys()
    assert saved == column.program(habits.Plain(), task.alike_sites()).saved_files()
    for name in saved:
        _, expected = runs.among_files(column, has_model_alone=False)
        is_same = np.allclose(_values_in(files.after[name]), _values_in(expected.after[name]))
        assert is_same, "the model alone has replaced a file of the user's"


def _values_in(content):
    return np.concatenate([array.ravel() for array in np.load(io.BytesIO(content)).values()])


@row
def no_setting_of_torch_changes(column):
    settings = runs.on_a_gpu(column).settings
    changed = [name for name in settings.before if settings.before[name] != settings.after[name]]
    assert not changed, f"these settings of torch have changed: {', '.join(changed)}."


# Open rounds outlast a training that goes bad.


@row
def a_worse_renewal_is_not_taken(column):
    troubles = runs.training_goes_bad_and_fails(column)
    before, after = (min(result.loaded for result in results) for results in troubles.renewal)
    assert max(troubles.spoiled) < before - FAR, "the training was not spoiled"
    assert after > before - FAR, f"a worse renewal was taken: {after:.2f} after {before:.2f}"


@row
def a_failing_step_ends_no_device(column):
    troubles = runs.training_goes_bad_and_fails(column)
    assert troubles.failures > 0
    if troubles.error is not None:
        raise troubles.error


# On the stand-in of a GPU.


@row
def a_gpu_gives_the_same_results(column):
    on_cpu, _ = runs.among_files(column)
    on_gpu = runs.on_a_gpu(column)
    assert on_gpu.places == {"cuda"}
    assert "backward" in on_gpu.calls
    for expected, result in zip(on_cpu, on_gpu.results, strict=True):
        torch.testing.assert_close(result.outputs, expected.outputs, atol=1e-4, rtol=0)
        assert result.told == pytest.approx(expected.told, abs=ONE_SAMPLE)
        assert result.outcome == expected.outcome


@row
def a_gpu_leaves_an_attribute_on_the_cpu(column):
    _assert_scored_as_loaded(runs.with_attribute(column, "cpu"))


@row
def a_gpu_keeps_its_attribute_when_loaded(column):
    _assert_scored_as_loaded(runs.with_attribute(column, "cuda"))


@row
def a_gpu_holds_a_frozen_base_once(column):
    copies = runs.with_frozen_base(column)
    assert copies == 1, f"the GPU holds {copies} copies of the frozen base"
