"""The promises to a user's step and measure, on drawn loaders, attributes and ways to call panmesh.

1. The step gets the user's very loader, and `local` is the plain loop in every bit.
2. The reported score is what `evaluate` gives on `network()`, also of an export.
3. With `evaluate`, only the check for other code calls `forward`, and nothing else probes.

`python -m tests.own_code.test_step_invariants FIRST LAST` checks many seeds.
"""

import importlib
import inspect
import logging
import pkgutil
import sys
import tempfile
import threading
import traceback
import warnings
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import tomli_w
import torch
from typer.testing import CliRunner

import panmesh
from peer.cli.main import app
from peer.data.sources import own_module
from peer.storage.run_directory import replica_states
from peer.storage.runs.rows import read_metrics
from simulations.running import workers
from tests.own_code import drawn_steps
from tests.own_code.drawn_steps import GIVEN_TO_STEP, MEASURES, SITES, STRANGE_INPUTS, OwnCode

ROUNDS = 3
PROBING = (
    *(found.name for found in pkgutil.iter_modules(own_module.__path__, f"{own_module.__name__}.")),
    "peer.compute.dry_step",
    "peer.learning.modules.made_up",
    "peer.learning.modules.calling",
    "peer.learning.training.code_probes",
    "peer.learning.training.model_checks",
)
OF_CODE_CHECK = {"batches", "code_probes", "made_up"}


@cache
def probing_files():
    return {importlib.import_module(name).__file__ for name in PROBING}


@contextmanager
def probing_calls():
    """Yield the set of the probing code's functions that any thread calls within the block."""
    files = probing_files()
    called = set()

    def note(frame, *_):
        if frame.f_code.co_filename in files:
            called.add(f"{inspect.getmodulename(frame.f_code.co_filename)}.{frame.f_code.co_name}")

    before = sys.gettrace(), threading.gettrace()
    sys.settrace(note)
    threading.settrace(note)
    try:
        yield called
    finally:
        sys.settrace(before[0])
        threading.settrace(before[1])


def federate(program, sites, method, folder):
    """Return (model, reported score) by site. The score is None without `evaluate`."""
    metric, direction = MEASURES.get(program.measure, (None, None))
    code = {"model": program.module, "train": program.step}
    if program.measure:
        code |= {"evaluate": program.evaluate, "metric": metric, "direction": direction}
    if program.call == "sites":
        result = panmesh.simulate_sites(sites, methods=method, rounds=ROUNDS, **code)
        rows = {row["site"]: row for row in result.scores if row["method"] == method}
        return {site: (result.models[site], rows[site].get(metric)) for site in SITES}
    keys = {"rounds": ROUNDS, "method": method}
    if not program.measure:  # only then does the plan's number of epochs count
        keys["training"] = {"epochs": 1}
    if program.call == "run":
        results = panmesh.run(keys, data=sites, state=folder, **code)
        return {
            own.site: (panmesh.load_model(own.state, model=program.module), own.score)
            for own in results
        }
    keys |= {"n": len(SITES), "model": "custom", "data": "own"}
    if program.measure:
        keys["task"] = {"metric": metric, "direction": direction}
    return by_command(program, keys, folder)


def by_command(program, keys, folder):
    folder.mkdir()
    (plan := folder / "plan.toml").write_text(tomli_w.dumps(keys))
    flags = ["--plan", str(plan), "--state", str(folder / "state"), "--index", "0"]
    flags += ["--replicas", str(len(SITES))]
    flags += ["--data", f"{drawn_steps.__name__}:data_{{index}}"]
    for name in "model", "train", *(["evaluate"] if program.measure else []):
        flags += [f"--{name}", f"{drawn_steps.__name__}:{name}"]
    with mock.patch.object(logging.getLogger(), "handlers", []):
        done = CliRunner().invoke(app, flags, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    found = {}
    for state in replica_states(folder / "state"):
        row = read_metrics(state)[-1]
        score = row.metrics[keys["task"]["metric"]] if program.measure else None
        found[SITES[row.index]] = panmesh.load_model(state), score
    return found


def networks_of(program, model, file):
    """Return a model's network, and that of its export."""
    model.export(file)
    return model.network(), panmesh.load_model(file, model=program.module).network()


def check_method(program, method, folder):
    sites = {name: program.site(name) for name in SITES}
    GIVEN_TO_STEP.clear()
    STRANGE_INPUTS.clear()
    in_use = SimpleNamespace(program=program, sites=sites)
    with mock.patch.object(drawn_steps, "in_use", in_use), probing_calls() as probed:
        reported = federate(program, sites, method, folder / method)
        networks = {
            site: networks_of(program, model, folder / f"{method}-{site}.safetensors")
            for site, (model, _) in reported.items()
        }
    assert reported.keys() == {*SITES}
    given = {id(loaders[0]) for loaders in sites.values()}
    got = {id(loader) for loader in GIVEN_TO_STEP}
    if program.measure:
        # Without a validation loader, one training alone does without some samples.
        validates = all(len(loaders) == 3 for loaders in sites.values())
        assert got == given if validates else got >= given
        assert {call.partition(".")[0] for call in probed} <= OF_CODE_CHECK
        assert not STRANGE_INPUTS
    else:  # it is also tried on a few batches
        assert got >= given
        assert probed
    for site, (_, score) in reported.items():
        loop = program.plain_loop(site, ROUNDS)
        for network in networks[site]:
            if program.measure:
                assert program.score(network, site) == pytest.approx(score, rel=1e-6)
            if method == "local":
                torch.testing.assert_close(network.state_dict(), loop.state_dict(), rtol=0, atol=0)
                assert network.attributes() == loop.attributes()


def check(seed, folder):
    program = OwnCode.drawn(seed)
    with warnings.catch_warnings(action="ignore", category=panmesh.PanmeshWarning):
        for method in "local", program.method:
            check_method(program, method, folder)


@pytest.mark.ci("1")
@pytest.mark.parametrize("seed", range(48))
def test_a_drawn_step_and_measure_run_as_they_were_written(seed, tmp_path):
    check(seed, tmp_path)


if __name__ == "__main__":
    workers.cores = lambda: 1  # what the user's code sees is recorded in this process
    seeds = range(int(sys.argv[1]), int(sys.argv[2]) + 1)
    failed = []
    for number in seeds:
        try:
            with tempfile.TemporaryDirectory() as scratch:
                check(number, Path(scratch))
        except Exception:
            failed.append(number)
            print(OwnCode.drawn(number), traceback.format_exc(limit=-2), sep="\n", flush=True)
    print(f"{len(seeds) - len(failed)} passed; failed: {failed}")
    sys.exit(bool(failed))
