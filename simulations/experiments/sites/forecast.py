"""Tells the time that an experiment still needs, by the trainings that its jobs have done.

Work is counted in the samples of training rounds. Jobs may run in other processes, so each writes
its count to a file. They also take work off each other, so only sums are compared.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from peer.base.progress import watching_trainings
from peer.system.files import move

_WRITE_EVERY: Final = 0.2
_LEAST_SECONDS: Final = 2.0
"""[choice] Jobs must have run for so long before their speed counts."""
_BESIDE_TRAINING: Final = 1.25
"""[choice] Until a job has shown its own speed, it is to take so many times its pure training."""


class Job(NamedTuple):
    """What is to `run`, with the work that is expected of it.

    Attributes:
        rounds: the rounds that it trains, summed over each of its sites' networks, by site.
        of_round: the samples of one round at each site.
        other: its work beside these rounds, in samples that take as long to train on.
        kind: jobs of one kind do the same at other sites, and so tell of each other's speed.
    """

    run: Callable[[], Any]
    rounds: Mapping[int, float]
    of_round: Sequence[float]
    other: float = 0.0
    kind: str = ""

    @property
    def work(self) -> float:
        """All of it, in samples."""
        return self.other + sum(self.of_round[site] * own for site, own in self.rounds.items())


class _Count(NamedTuple):
    """The work that a job has `done`, of which so much was `timed`. That took so many `seconds`,
    and so many of them `in_training`."""

    done: float = 0.0
    timed: float = 0.0
    seconds: float = 0.0
    in_training: float = 0.0


@dataclass
class _Begun:
    job: Job
    file: Path
    count: _Count = field(default_factory=_Count)
    has_ended: bool = False


class Forecast:
    """The forecast of one experiment, whose jobs write into a `folder`. Another thread may ask it.

    Attributes:
        later: the work of the jobs that are still to be `watched`.
        workers: how many jobs run at the same time.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._jobs: dict[str, _Begun] = {}
        self._earlier: list[_Count] = []
        self._changing = threading.Lock()
        self.later = 0.0
        self.workers = 1

    def watched(self, jobs: Mapping[str, Job]) -> dict[str, Callable[[], Any]]:
        """Return the functions that run the next jobs and count their work. The last have ended."""
        with self._changing:
            self._earlier += map(self._count_of, self._jobs.values())
            self._jobs = {
                name: _Begun(job, self._folder / f"work-{number}")
                for number, (name, job) in enumerate(jobs.items(), len(self._earlier))
            }
            self.later = max(0.0, self.later - sum(job.work for job in jobs.values()))
        return {name: partial(_counted, own.job, own.file) for name, own in self._jobs.items()}

    def end(self, name: str) -> None:
        """Note that a job has ended."""
        self._jobs[name].has_ended = True

    def seconds_left(self) -> float | None:
        """Return the time that is still needed; None until the jobs have shown their speed."""
        with self._changing:
            jobs, earlier, later = [*self._jobs.values()], [*self._earlier], self.later
        counts = [*map(self._count_of, jobs)]
        in_training = sum(count.in_training for count in (*earlier, *counts))
        timed = sum(count.timed for count in (*earlier, *counts))
        if sum(count.seconds for count in (*earlier, *counts)) < _LEAST_SECONDS or not timed:
            return None
        usual = _BESIDE_TRAINING * in_training / timed
        present = _seconds_of(jobs, counts, usual, self.workers)
        return present + later * usual / self.workers

    @staticmethod
    def _count_of(begun: _Begun) -> _Count:
        with suppress(OSError):  # it has not begun
            begun.count = _Count(*map(float, begun.file.read_text("ascii").split()))
        return begun.count


def _seconds_of(
    jobs: Sequence[_Begun], counts: Sequence[_Count], usual: float, workers: int
) -> float:
    """Return the time that some jobs still need. A sample takes the `usual` seconds, unless its job
    or one of that kind has shown another speed."""
    of_kind = {
        begun.job.kind: count.seconds / count.done
        for begun, count in zip(jobs, counts, strict=True)
        if begun.job.kind and begun.has_ended and count.timed
    }
    work, seconds = [], []
    for begun, count in zip(jobs, counts, strict=True):
        if not begun.has_ended:
            has_speed = count.seconds >= _LEAST_SECONDS and count.timed
            work.append(max(begun.job.work - count.done, begun.job.other))
            own = count.seconds / count.timed if has_speed else usual
            seconds.append(work[-1] * of_kind.get(begun.job.kind, own))
    if not any(work):
        return 0.0
    # What one job does beyond its share, another one is spared.
    left = sum(begun.job.work for begun in jobs) - sum(count.done for count in counts)
    shared = sum(seconds) * max(left, 0.0) / sum(work) / workers
    # No job is divided among workers, so the longest one may decide.
    return max(shared, *seconds) if workers > 1 else shared


class _Counter:
    """Counts the work of a job. Its first training is not timed, since that may load libraries."""

    def __init__(self, of_round: Sequence[float], file: Path) -> None:
        self._of_round = of_round
        self._file = file
        self._count = _Count()
        self._began: float | None = None
        self._due = 0.0

    def count_round(self, site: int, seconds: float) -> None:
        now, work, count = time.perf_counter(), self._of_round[site], self._count
        if self._began is None:
            self._began, self._count = now, _Count(done=work)
        else:
            in_training = count.in_training + seconds
            self._count = _Count(
                count.done + work, count.timed + work, now - self._began, in_training
            )
        if now >= self._due:
            self._due = now + _WRITE_EVERY
            self._write()

    def end(self, other: float) -> None:
        count = self._count._replace(done=self._count.done + other)
        if self._began is not None:  # what follows its last round, such as a forest, counts, too
            count = count._replace(seconds=time.perf_counter() - self._began)
        self._count = count
        self._write()

    def _write(self) -> None:
        with suppress(OSError):  # a full disk must not end the job
            draft = self._file.with_suffix(".draft")
            draft.write_text(" ".join(map(str, self._count)), "ascii")
            move(draft, self._file)


def _counted(job: Job, file: Path) -> Any:
    counter = _Counter(job.of_round, file)
    with watching_trainings(counter.count_round):
        result = job.run()
    counter.end(job.other)
    return result
