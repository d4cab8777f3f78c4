"""The simulations and the stories of a fleet. Each runs once for a column, and serves several rows.

They only observe, and `rows.py` judges what they return.
"""

import contextlib
import functools
import gc
import inspect
import random
import tempfile
from pathlib import Path
from typing import NamedTuple

import pytest
import torch

from panmesh import UserError
from tests.promises import habits, task
from tests.promises.fleet import PACE, ROUNDS, fleet_of
from tests.support.gpu import stand_in_gpu
from tests.support.simulator.seams import simulate
from tests.support.torch_settings import current_settings

SHORT = 2
"""The rounds of a run in which it does not matter how much is learned."""
NO_MODEL_ALONE = {"verdict": False, "blend": False}


class Change(NamedTuple):
    """Something as it was `before` a run or an event, and as it is `after` it."""

    before: object
    after: object


def shared(run):
    """Let a run or a story happen once for its arguments, in an empty working directory. Each row
    that asks for it gets the same result, or the same error."""

    @functools.cache
    def attempt(*arguments, **options):
        random.seed(task.SEED)
        torch.default_generator.manual_seed(task.SEED)
        with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
            try:
                if inspect.iscoroutinefunction(run):
                    return simulate(lambda: run(*arguments, **options), task.SEED), None
                return run(*arguments, **options), None
            except Exception as error:
                return None, error

    @functools.wraps(run)
    def outcome(*arguments, **options):
        result, error = attempt(*arguments, **options)
        if error is not None:
            raise error
        return result

    return outcome


@shared
def in_conflict(column, habit, count):
    program = column.program(habit(), task.conflicting_sites(count))
    return program.among_strangers().simulate("auto", 4)


@shared
def averaging_in_conflict(column):
    """Two sites in conflict always average, and may fall back on their own models."""
    program = column.program(habits.Plain(), task.conflicting_sites(2))
    return program.simulate("random", 4, final={"blend": True})


@shared
def with_the_same_samples(column):
    sites = task.sites_with_the_same_samples()
    return column.program(habits.Cautious(), sites, needs_intervals=True).simulate("auto", 10)


@shared
def with_habit(column, habit):
    return column.program(habit(), task.alike_sites()).simulate("auto", SHORT)


@shared
def with_pretrained_vectors(column):
    """Return the results, and the `Change` of the user's vectors and samples. The sites train alone
    and towards other labels, so that neither network can pass for the other."""
    program = column.program(habits.Pretrained(), task.conflicting_sites(2))
    before = _tensors_of(program)
    return program.simulate("local", 4), Change(before, _tensors_of(program))


def _tensors_of(program):
    of_sites = [tensor for site in program.sites for samples in site for tensor in samples]
    return [tensor.clone() for tensor in (*program.parts.tensors, *of_sites)]


@shared
def among_files(column, *, has_model_alone=True):
    """Return the results, and the `Change` of the files in the working directory, by name."""
    for name in ("model.pt", "model.safetensors", "checkpoints/last.ckpt"):
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_bytes(b"the user's")
    before = _files()
    keys = {} if has_model_alone else {"final": NO_MODEL_ALONE}
    program = column.program(habits.Watching(), task.alike_sites())
    return program.simulate("auto", SHORT, **keys), Change(before, _files())


def _files():
    return {str(path): path.read_bytes() for path in Path().rglob("*") if path.is_file()}


class OnGpu(NamedTuple):
    """The `places` of the module's inputs, the `calls` of torch that the GPU has computed, and the
    `Change` of torch's `settings`."""

    results: list
    places: set
    calls: set
    settings: Change


@shared
def on_a_gpu(column):
    """The program of `among_files` has asked for a GPU and for TF32."""
    with _gpu() as gpu, _tf32():
        program = column.program(habits.Watching(), task.alike_sites(), device="cuda")
        before = _settings()
        results = program.simulate("auto", SHORT)
        return OnGpu(results, program.parts.places, gpu.calls, Change(before, _settings()))


@contextlib.contextmanager
def _gpu():
    """Yield the stand-in. Its memory is known by weak references, so the collector is paused: what
    the stand-in holds would otherwise depend on the tests that have run before."""
    gc.disable()
    try:
        with stand_in_gpu() as gpu:
            yield gpu
    finally:
        gc.enable()


@contextlib.contextmanager
def _tf32():
    backends = torch.backends.cuda.matmul, torch.backends.cudnn
    before = [backend.allow_tf32 for backend in backends]
    for backend in backends:
        backend.allow_tf32 = True
    try:
        yield
    finally:
        for backend, was_allowed in zip(backends, before, strict=True):
            backend.allow_tf32 = was_allowed


def _settings():
    return {
        "TF32": (torch.backends.cuda.matmul.allow_tf32, torch.backends.cudnn.allow_tf32),
        "benchmark": torch.backends.cudnn.benchmark,
        "determinism": torch.are_deterministic_algorithms_enabled(),
        "threads": torch.get_num_threads(),
        "defaults": current_settings(),
    }


@shared
def with_attribute(column, place):
    """The module is on a GPU, and its step keeps a tensor on a `place`."""
    with _gpu():
        program = column.program(habits.Clipping(place), task.alike_sites(), device="cuda")
        return program.simulate("auto", 1)


@shared
def with_frozen_base(column):
    """Return the most copies of the base that were on the GPU at once."""
    with _gpu() as gpu, pytest.MonkeyPatch.context() as patch:
        parts = habits.FrozenBase(gpu)
        # A base of the real 16 MiB would take a fifth of the whole table's time.
        patch.setattr("peer.compute.frozen_base.LARGE_BASE", parts.MEBIBYTES * 2**20)
        column.program(parts, task.alike_sites(), device="cuda").simulate("auto", 1)
        return parts.copies


@shared
async def devices_with_the_same_samples(column):
    """Return the results, and the `Change` of the user's pretrained vectors and samples."""
    sites = task.sites_with_the_same_samples()
    programs = [column.program(habits.Pretrained(), sites, needs_intervals=True) for _ in sites]
    before = _tensors_of(programs[0])
    async with fleet_of(programs) as fleet:
        after = _tensors_of(programs[0])
        return fleet.results(), Change(before, after)


class Absences(NamedTuple):
    """The accuracies of all devices' first models, and those of one device from its partner's
    `restart` on, and from its `leaving` on. These include the networks of single rounds, since a
    device keeps its earlier model for a while when later ones are harmed."""

    together: list
    restart: list
    leaving: list


@shared
async def a_partner_restarts_and_leaves(column):
    """The first device conflicts with the second, and the third is its only partner. That one is
    absent in rounds 5 and 10, in which devices search for partners."""
    program = column.program(habits.Plain(), task.conflicting_sites(3)).among_strangers()
    async with fleet_of([program] * 3, renew=11 - ROUNDS) as fleet:
        device, _, partner = fleet.devices
        together = [result.loaded for result in fleet.results()]

        await partner.kill()
        restart = await fleet.follow(device, 5)
        partner.start()
        restart += await fleet.follow(device, 8)

        await partner.stop()
        await partner.leave()
        leaving = await fleet.follow(device, 11)
        return Absences(together, restart, [*leaving, fleet.results()[0].loaded])


class Troubles(NamedTuple):
    """`renewal` is the `Change` of the results by a spoiled training, and `spoiled` has the
    accuracies of the networks that this gave. The step then had so many `failures`, and `error` is
    what has ended a device."""

    renewal: Change
    spoiled: list
    failures: int
    error: Exception | None


@shared
async def training_goes_bad_and_fails(column):
    """The renewal of round 7 follows a spoiled training, and that of round 11 a failing one."""
    parts = habits.Unreliable()
    program = column.program(parts, task.alike_sites())
    async with fleet_of([program] * 2, renew=4) as fleet:
        first = fleet.results()
        parts.is_spoiled = True
        if not program.has_own_step:
            fleet.world.edit_plan(training=habits.RUINOUS_KEYS)
        await fleet.reach(6)
        spoiled = [device.row.accuracy for device in fleet.devices]
        await fleet.reach(7)
        renewal = Change(first, fleet.results())

        parts.is_failing = True
        await fleet.world.wait(6 * PACE)
        parts.is_failing = False
        try:
            await fleet.reach(13)
        except UserError as error:
            return Troubles(renewal, spoiled, parts.failures, error)
        return Troubles(renewal, spoiled, parts.failures, None)
