"""The checkpoint of a long run in the laboratory, from which the same command resumes.

It is only a saving of time. One that is damaged, or of other inputs or another version of panmesh,
is ignored, and the run starts anew. A finished run has none.

A user's code may remember something that no checkpoint holds. So a checkpoint counts only once the
next round has ended, and is named after the digest of that round's models. A resumed run repeats
that round, and warns if it comes out differently.
"""

from __future__ import annotations

import json
import os
import shutil
import time
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import xxhash

from peer.base.logs import warn_once
from peer.base.progress import tell
from peer.errors import UserError
from peer.storage.checkpoint import keep_tensors, stored_tensors
from peer.storage.run_directory import METRICS, TOPOLOGY, panmesh_version
from peer.system.files import move
from simulations.populations.lockstep import Population

FOLDER = "checkpoint"
EVERY = 60.0
"""[choice] Seconds between two checkpoints, at least: shorter runs write none."""
SHARE = 0.02
"""[choice] The most of a run's time that its checkpoints may take."""
_UNCONFIRMED = "next"
_SUFFIX = ".safetensors"
_TREE = "tree"


def has_checkpoint(run: Path) -> bool:
    """Tell whether a run directory has a checkpoint that counts."""
    return any((run / FOLDER).glob(f"*{_SUFFIX}"))


def discard_checkpoint(run: Path) -> None:
    """Let the run in a directory start anew the next time."""
    shutil.rmtree(run / FOLDER, ignore_errors=True)


class Checkpoints:
    """Keeps a new `population` in the directory `run`, and its time.

    `inputs` is a fingerprint of all that decides the results. Without one, nothing is kept.
    """

    def __init__(self, population: Population, run: Path, inputs: str | None) -> None:
        self._population = population
        self._run = run
        self._folder = run / FOLDER
        self._inputs = inputs and f"{inputs} {panmesh_version()}"
        self._began = time.monotonic()
        self._due = self._began + EVERY
        self._expected: str | None = None
        self._is_unconfirmed = False

    @property
    def seconds(self) -> float:
        """The wall time of the rounds so far, with those before a resumption."""
        return time.monotonic() - self._began

    def resume(self) -> bool:
        """Restore the population, and cut the rows of later rounds; tell whether that could be.

        Raises UserError if the user's code refuses its own state.
        """
        files = sorted(self._folder.glob(f"*{_SUFFIX}"))
        stored = _read(files[0], self._inputs) if files and self._inputs else None
        if stored is None or not _cut_rows(self._run, stored["t"] * self._population.plan.n):
            return False
        try:
            self._population.restore(stored["t"], stored["population"])
        except ValueError as error:
            discard_checkpoint(self._run)
            problem = f"{self._run} cannot be resumed: {error}"
            raise UserError(problem, "repeat the command, and this run starts anew") from None
        self._began -= stored["seconds"]
        self._expected = files[0].stem
        tell(f"Resuming {self._run} after round {stored['t']}.")
        return True

    def after_round(self) -> None:
        """Do what is due once the rows of a round are written."""
        if self._expected is not None:
            self._check_repetition()
        try:
            if self._is_unconfirmed:
                self._confirm()
            self._write_if_due()
        except Exception as error:  # neither a full disk nor a user's `state` may end the run
            reason = str(error) or "its state cannot be stored"
            warn_once(f"a run goes on without checkpoints: {reason}")
            self._inputs, self._is_unconfirmed = None, False

    def _check_repetition(self) -> None:
        expected, self._expected = self._expected, None
        # The noise of privacy is secret, so it differs in any two runs.
        if self._digest() != expected and not self._population.plan.has_noise:
            warn_once(
                f"round {self._population.t} of {self._run} is not as it was before the stop. "
                "Your code may remember something that is not stored, or this machine rounds "
                "differently. Remove that folder to start anew"
            )

    def _confirm(self) -> None:
        older = [*self._folder.glob(f"*{_SUFFIX}")]
        confirmed = self._folder / f"{self._digest()}{_SUFFIX}"
        move(self._folder / _UNCONFIRMED, confirmed)
        self._is_unconfirmed = False
        for file in set(older) - {confirmed}:
            file.unlink()

    def _write_if_due(self) -> None:
        population, now = self._population, time.monotonic()
        is_worth_it = population.t + 1 < population.plan.rounds
        if not (self._inputs and is_worth_it and now >= self._due):
            return
        self._folder.mkdir(exist_ok=True)
        state = {"t": population.t, "seconds": self.seconds, "population": population.saved()}
        _write(self._folder / _UNCONFIRMED, state, self._inputs)
        self._is_unconfirmed = True
        self._due = now + max(EVERY, (time.monotonic() - now) / SHARE)

    def _digest(self) -> str:
        digest = xxhash.xxh3_64()
        for model in self._population.exported:
            digest.update(np.ascontiguousarray(model).data)
        return digest.hexdigest()


def _write(file: Path, state: dict[str, Any], inputs: str) -> None:
    from peer.learning.training.own_step.trees import TreeWriter, tree_as_array  # it imports torch

    writer = TreeWriter(copies=False)
    tree = tree_as_array(writer.tree(state))
    keep_tensors(file, {_TREE: tree, **writer.arrays}, inputs)


def _read(file: Path, inputs: str) -> dict[str, Any] | None:
    from peer.learning.training.own_step.trees import TreeReader

    if not (tensors := stored_tensors(file, inputs)):
        return None
    tree = json.loads(tensors.pop(_TREE).tobytes())
    reader = TreeReader(tensors)
    tensors.clear()  # so that each array is freed once the reader has copied it
    state: dict[str, Any] = reader.value(tree)
    return state


def _cut_rows(run: Path, count: int) -> bool:
    """Keep the first `count` rows of a run, and tell whether it has so many whole ones."""
    with suppress(OSError):
        for path in (run / METRICS, run / TOPOLOGY):
            with path.open("rb") as file:
                sizes = [len(line) for line in islice(file, count) if line.endswith(b"\n")]
            if len(sizes) < count:
                return False
            os.truncate(path, sum(sizes))
        return True
    return False
