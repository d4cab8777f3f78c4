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
"""[choice] Jobs must have trained for so long before their speed counts."""


class Job(NamedTuple):
    """What is to `run`, with the work that is expected of it.

    Attributes:
        rounds: the rounds that it trains, summed over each of its sites' networks, by site.
        of_round: the samples of one round at each site.
        other: its work beside these rounds, in samples that take as long to train on.
    """

    run: Callable[[], Any]
    rounds: Mapping[int, float]
    of_round: Sequence[float]
    other: float = 0.0

    @property
    def work(self) -> float:
        """All of it, in samples."""
        return self.other + sum(self.of_round[site] * own for site, own in self.rounds.items())


class _Count(NamedTuple):
    """The work that a job has `done`, of which so much was `timed`, in so many `seconds`."""

    done: float = 0.0
    timed: float = 0.0
    seconds: float = 0.0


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
        seconds = sum(count.seconds for count in (*earlier, *counts))
        timed = sum(count.timed for count in (*earlier, *counts))
        if seconds < _LEAST_SECONDS or not timed:
            return None
        left_in_all = sum(begun.job.work for begun in jobs) - sum(count.done for count in counts)
        left_by_job = [
            max(begun.job.work - count.done, begun.job.other)
            for begun, count in zip(jobs, counts, strict=True)
            if not begun.has_ended
        ]
        # No job is shared among workers, so the longest one may decide.
        present = max(left_in_all / self.workers, *left_by_job, 0.0) if left_by_job else 0.0
        return (present + later / self.workers) * seconds / timed

    @staticmethod
    def _count_of(begun: _Begun) -> _Count:
        with suppress(OSError, ValueError):  # it has not begun, or is just writing
            done, timed, seconds = map(float, begun.file.read_text("ascii").split())
            begun.count = _Count(done, timed, seconds)
        return begun.count


class _Counter:
    """Counts the work of a job. Its first training is not timed, since that may load libraries."""

    def __init__(self, of_round: Sequence[float], file: Path) -> None:
        self._of_round = of_round
        self._file = file
        self._done = self._untimed = 0.0
        self._began: float | None = None
        self._due = 0.0

    def count_round(self, site: int) -> None:
        self.add(self._of_round[site])

    def add(self, work: float, *, at_once: bool = False) -> None:
        now = time.perf_counter()
        self._done += work
        if self._began is None:
            self._began, self._untimed = now, self._done
        if at_once or now >= self._due:
            self._due = now + _WRITE_EVERY
            count = _Count(self._done, self._done - self._untimed, now - self._began)
            with suppress(OSError):  # a full disk must not end the job
                draft = self._file.with_suffix(".draft")
                draft.write_text(" ".join(map(str, count)), "ascii")
                move(draft, self._file)


def _counted(job: Job, file: Path) -> Any:
    counter = _Counter(job.of_round, file)
    with watching_trainings(counter.count_round):
        result = job.run()
    counter.add(job.other, at_once=True)
    return result
