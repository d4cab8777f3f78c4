"""The one rule by which a finished run is reused: it has the same plan, code and data.

Each run directory records the fingerprints of its inputs. panmesh's own version is none of them,
since a study must go on after an upgrade.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from pathlib import Path
from typing import Self

from peer.base.progress import tell
from peer.errors import UserError
from peer.learning.from_samples import forget_shared
from peer.matching.registry import own_methods
from peer.migrate import studies
from peer.plan import Plan
from peer.plan.digests import digest_of
from peer.storage.run_directory import MODELS, SUMMARY, panmesh_version, read_json, write_json
from peer.wording import flag, for_python
from simulations.running.checkpoints import discard_checkpoint
from simulations.running.maker import ComputeOptions
from simulations.running.own_parts import fingerprints, method_part, own_parts
from simulations.running.run import check_out, is_finished
from simulations.running.sample_digests import samples_digest

INPUTS = "inputs.json"
"""The file of a run directory that has the fingerprints of all that the run was made of."""
_PLAN = "the plan"
_SAMPLES = "the samples"
_VERSION = "the version of panmesh"
_FORMAT = "format"

Inputs = Mapping[str, str | None]
"""Fingerprints by the names that messages use; None for what cannot be looked into."""


@dataclass(frozen=True)
class Wanted:
    """A run that a study needs.

    Attributes:
        further: texts for all else that decides its results, by the names that messages use.
        needs_models: whether a finished run that has left no models is made again.
        needs_record: whether a run without a record is refused, as its folder's name says little.
            Otherwise it is made again.
        may_differ: those of `further` that decide nothing which the study reads.
    """

    plan: Plan
    further: Inputs = field(default_factory=dict)
    needs_models: bool = False
    needs_record: bool = False
    may_differ: Collection[str] = ()


class StudyFolder:
    """Decides which runs in `out` are to be made, and records what they were made of.

    Make it before the first run, since the user's code may change its own variables. Make the runs
    within a `with` of it. Raises UserError for code or data that cannot be found.
    """

    def __init__(
        self, out: Path, compute: ComputeOptions, *, overwrite: bool, from_python: bool = False
    ) -> None:
        forget_shared()  # or runs might train on other rows than the record names
        self.out = out
        self._compute = compute
        self._overwrite = overwrite
        self._arguments = ["overwrite"] if from_python else []
        self._parts = fingerprints(own_parts(compute.sources, own_methods()), reads_files=True)
        self._samples = cache(partial(samples_digest, compute.sources))
        self._unmade: dict[Path, Inputs] = {}
        self._outdated: set[Path] = set()
        self._has_made_one = False

    def pending(self, wanted: Mapping[Path, Wanted], others: Iterable[Path] = ()) -> list[Path]:
        """Return those of the `wanted` run directories that are to be made, in their order.

        `others` are runs that a report shows beside them, and which must have the same code and
        data. Raises UserError for a directory that is no run. So it does for a finished run of
        other inputs, unless told to overwrite.
        """
        for folder in wanted:
            check_out(folder, overwrite=True)
        for cells in {folder.parent for folder in wanted}:
            check_open(self.out, cells, replaced=wanted if self._overwrite else ())
        for folder in wanted if self._overwrite else ():
            discard_checkpoint(folder)
        pending = [
            folder
            for folder, run in wanted.items()
            if self._overwrite or not self._is_reusable(folder, run)
        ]
        code = self._parts_of({run.plan.method for run in wanted.values()})
        for folder in sorted(set(others).difference(wanted)):
            if is_finished(folder) and (changed := _changed(_stored(folder), code)):
                if not self._overwrite:
                    raise _refusal(folder, f"which differs in {changed}")
                self._outdated.add(folder)
        self._unmade |= {folder: self._inputs_of(wanted[folder]) for folder in pending}
        self._outdated.update(pending)
        _forget(folder for folder in pending if not _has_record(folder))
        self._tell_reuse(wanted.keys() - pending, len(wanted))
        return pending

    def fingerprint_of(self, run: Wanted) -> str | None:
        """Return hex digits of all inputs of a run, by which an unfinished one is resumed; None if
        a change of some could not be told."""
        inputs = self._inputs_of(run)
        return None if None in inputs.values() else digest_of(dict(inputs))

    def record(self, folder: Path) -> None:
        """Record the inputs of a `pending` run that has just been made. Raises StateError."""
        about = {_VERSION: panmesh_version(), _FORMAT: 2}
        write_json(folder / INPUTS, {**self._unmade.pop(folder), **about})
        self._outdated.discard(folder)
        self._has_made_one = True

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Let the runs that were still to be overwritten count as unfinished.

        If no run has succeeded, the call may have been a mistake. Then those with a record stay,
        since they cannot pass for others.
        """
        _forget(run for run in self._outdated if self._has_made_one or not _has_record(run))

    def _parts_of(self, methods: Collection[str]) -> Inputs:
        """Return the fingerprints of the code and the data that runs of these methods use."""
        unused = {method_part(name) for name in own_methods() if name not in methods}
        return {name: digest for name, digest in self._parts.items() if name not in unused}

    def _inputs_of(self, run: Wanted) -> Inputs:
        samples = self._samples(run.plan.n)
        return {
            _PLAN: run.plan.fingerprint,
            **self._parts_of([run.plan.method]),
            **({} if samples == "" else {_SAMPLES: samples}),
            **run.further,
            "device": self._compute.device,
        }

    def _is_reusable(self, folder: Path, run: Wanted) -> bool:
        """Tell whether a folder has the run. Raises UserError if it has another finished one."""
        if not is_finished(folder):
            return False
        if not _has_record(folder):
            if run.needs_record:
                raise _refusal(folder, "whose inputs were not recorded")
            return False
        stored, inputs = _stored(folder), self._inputs_of(run)
        if opaque := [name for name, digest in inputs.items() if digest is None]:
            unknown = f"whether {opaque[0]} has changed cannot be told"
            raise _refusal(folder, f"and {unknown}, as it cannot be pickled or read")
        # A part that only one of the two has is a difference, too.
        absent: dict[str, str | None] = dict.fromkeys([*inputs, *stored])
        either = dict.fromkeys(run.may_differ)
        if changed := _changed({**absent, **stored, **either}, {**absent, **inputs, **either}):
            raise _refusal(folder, f"which differs in {changed}")
        return not run.needs_models or (folder / MODELS).is_dir()

    def _tell_reuse(self, reused: Collection[Path], runs: int) -> None:
        if not reused:
            return
        remedy = flag("overwrite", True) + " runs them again"
        line = f"Reused from {self.out}: {len(reused)} of {runs} runs. " + remedy + "."
        tell(for_python(line, self._arguments))


def check_open(study: Path, cells: Path, replaced: Collection[Path] = ()) -> None:
    """Raise UserError if a run in `cells` that is not to be `replaced` allows no further one."""
    for summary in sorted(cells.glob(f"*/{SUMMARY}")):
        run = summary.parent
        if run not in replaced and studies.is_closed(read_json(summary), read_json(run / INPUTS)):
            raise studies.refusal(study, run)


def _stored(folder: Path) -> Inputs:
    """Return the recorded inputs of a finished run."""
    record = read_json(folder / INPUTS)
    return {name: digest for name, digest in record.items() if name not in (_VERSION, _FORMAT)}


def _changed(stored: Inputs, inputs: Inputs) -> str:
    """Return the names of the parts that both have, and in which they differ."""
    return "; ".join(name for name, digest in inputs.items() if stored.get(name, digest) != digest)


def _has_record(folder: Path) -> bool:
    return (folder / INPUTS).is_file()


def _forget(runs: Iterable[Path]) -> None:
    """Let runs count as unfinished."""
    for folder in runs:
        (folder / SUMMARY).unlink(missing_ok=True)


def _refusal(folder: Path, problem: str) -> UserError:
    return UserError(
        f"{folder} holds a finished run, {problem}",
        "name another folder with "
        + flag("out")
        + ", remove that run, or replace all with "
        + flag("overwrite", True),
    )
