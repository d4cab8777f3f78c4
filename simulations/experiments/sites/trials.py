"""What every kind of trial has: the run of each method with one seed, and the sites' models."""

from __future__ import annotations

import re
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar

from peer.base.recipe import Chosen
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array, Dataset
from peer.export.learned import model_of_tensors
from peer.export.model import LearnedModel
from peer.learning.blend.progress import plan_alone
from peer.learning.build import prepare
from peer.learning.learner import Learner, LocalState
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.storage.model_files import read_model_file
from peer.storage.run_directory import COMMON, MODELS
from peer.system.files import is_name_of_device
from simulations.experiments.named_lines import stem_of
from simulations.experiments.sites.expected_work import FORWARD_PASS, SiteWork
from simulations.experiments.sites.forecast import Forecast, Job
from simulations.experiments.sites.lines import Lines
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.plans import simulated
from simulations.running.run import changed
from simulations.running.run_tasks import RunTask
from simulations.running.study import CELLS
from simulations.running.workers import Workers

Progress = Callable[[int], None]
"""Is told each round that a run has finished."""
WorkersFor = Callable[["BaseTrial | float"], Workers]
"""Chooses the workers by a trial, or by the seconds that its jobs would take on one core."""


@dataclass(kw_only=True)
class BaseTrial(ABC):
    """One seed of an experiment's `lines`, in the directory `out`.

    Attributes:
        learners_judge: whether each run makes its own verdicts.
        dataset: the samples of all sites; None where only the user's code reads them.
        reused: the lines whose finished runs are in `out` already.
        exports: whether every site's model is written by name.
        pooled: the name of the best model of all sites' rows; empty if there is none.
        training: the recipe that the sites have chosen for the first line, which has it already.
    """

    learners_judge: ClassVar[bool] = False
    lines: Lines
    compute: ComputeOptions
    out: Path
    dataset: Dataset | None
    reused: Collection[str] = ()
    exports: bool = False
    pooled: str = ""
    training: Chosen | None = None

    @cached_property
    def plan(self) -> Plan:
        """The plan of the first method."""
        return self.lines.first

    @cached_property
    def methods(self) -> list[str]:
        """The lines whose models the user gets; the last is `local`."""
        return self.lines.with_models if self.has_measure else [*self.lines.methods]

    def plan_of(self, line: str) -> Plan:
        """Return a line's plan for one machine. `local` is always the plain loop."""
        is_alone = self.lines.method_of(line) == ALONE
        keys = {"final.verdict": self.learners_judge and not is_alone}
        plan = simulated(changed(self.lines.plan_of(line), keys))
        return plan_alone(plan) if is_alone and plan.blends else plan

    def job_of(self, line: str) -> RunTask:
        """Return the run of a line as a job. Only its final models meet the test samples."""
        plan = self.plan_of(line)
        folder = self.out / CELLS / f"{stem_of(line)}-{plan.digest[:12]}"
        return RunTask(plan, folder, self.compute, plan.rounds, models=True)

    @abstractmethod
    def jobs(self, folder: Path) -> dict[str, Job]:
        """Return its jobs by name, in the order in which they begin. They pass their models alone
        to each other through the `folder`."""

    @abstractmethod
    def run(self, workers_for: WorkersFor, forecast: Forecast, ended: Callable[[], None]) -> None:
        """Run the methods and the baselines, and call `ended` after each job. Raises UserError."""

    @property
    @abstractmethod
    def site_work(self) -> list[SiteWork]:
        """What decides the work of each site."""

    @property
    def work(self) -> float:
        """The samples that its jobs are expected to train on."""
        return sum(job.work for job in self.jobs(self.out).values())

    def samples_of_rounds(self, plan: Plan) -> list[float]:
        """Return the samples that each site trains on in a round of a plan."""
        return [site.of_round(plan) for site in self.site_work]

    def rounds_alone(self, index: int, plan: Plan) -> float:
        """Return the rounds of all trainings of a site's model alone, whose plan this is."""
        return plan.rounds + plan.training.fine_tune + self.site_work[index].rounds_held_out(plan)

    def expecting(
        self, line: str, run: Callable[[], Any], passes: int, *, trains_alone: bool
    ) -> Job:
        """Return the job that does a line's `run`, with so many `passes` over the test samples. If
        the line `trains_alone`, it does so itself where it has a setting of its own."""
        plan, setting = self.plan_of(line), self.lines.setting_of(line)
        has_own_alone = trains_alone and setting.setting != self.lines.setting
        of_alone = setting.of_alone if has_own_alone and not plan.traits.is_alone else None
        rounds = {
            index: site.rounds_of_line(plan)
            + (self.rounds_alone(index, of_alone) if of_alone else 0)
            for index, site in enumerate(() if line in self.reused else self.site_work)
        }
        tests = sum(site.tests for site in self.site_work)
        return Job(run, rounds, self.samples_of_rounds(plan), passes * FORWARD_PASS * tests)

    @property
    @abstractmethod
    def has_measure(self) -> bool:
        """Whether anything scores the models."""

    @property
    def is_trained_by_panmesh(self) -> bool:
        """Whether panmesh reads the samples, and no step of the user's trains on them."""
        if self.dataset is None or self.compute.sources.texts.step is not None:
            return False
        return self.dataset.calling is None or not self.dataset.calling.has_step

    @property
    def suits_workers(self) -> bool:
        """Whether other processes can do jobs with the sites' samples."""
        return False

    def trains_on_tests(self) -> bool:
        """Tell whether a site has given no other loader than the one that tests."""
        return False

    def prepare(self, plan: Plan, index: int) -> tuple[Learner, ModelCard]:
        """Return an unused learner of a site, and its card. Raises UserError."""
        sources, device = self.compute.sources, self.compute.device
        return prepare(
            plan, index, dealt=True, dataset=self.dataset, sources=sources, device=device
        )

    def card(self, method: str) -> ModelCard:
        """Return the card of a method's models, after a dry run. Raises UserError."""
        return self.prepare(self.plan_of(method), 0)[1]

    def run_line(self, line: str, maker: PopulationMaker, progress: Progress | None = None) -> None:
        """Make the run of a line, unless it is reused."""
        if line not in self.reused:
            job = self.job_of(line)
            job.run(maker, lambda rows: progress(rows // job.plan.n) if progress else None)

    def models(self, method: str) -> Iterator[LearnedModel]:
        """Yield the final model of each site, once the method has run."""
        plan, card = self.plan_of(method), self.card(method)
        for index in range(plan.n):
            yield self.site_model(plan, index, card, self.tensors(method, index))

    def site_model(
        self, plan: Plan, _index: int, card: ModelCard, tensors: LocalState, /
    ) -> LearnedModel:
        """Return the model of the `tensors` with which a site has ended the `plan` of a method."""
        return model_of_tensors(card, tensors, plan.digest, plan.rounds, device=self.compute.device)

    def folder(self, method: str) -> Path:
        """Return the run directory of a method."""
        return self.job_of(method).folder

    def tensors(self, method: str, index: int) -> dict[str, Array]:
        """Return the final model of a site by the names of its tensors, once the method has run."""
        return read_model_file(self.folder(method) / MODELS / f"peer-{index:03}.safetensors")[0]

    def shared(self, method: str, index: int) -> dict[str, Array] | None:
        """Return the weights that a site has shared at last; None unless of a user's module."""
        file = self._common_file(method, index)
        return read_model_file(file)[0] if file.exists() else None

    def _common_file(self, method: str, index: int) -> Path:
        return self.folder(method) / COMMON / f"peer-{index:03}.safetensors"

    def export(self, method: str, index: int, model: LearnedModel) -> None:
        """Write a site's model under the site's name."""
        stem = stem_of(method)
        folder = self.out / MODELS / stem
        folder.mkdir(parents=True, exist_ok=True)
        name = f"{_file_names(self.plan)[index]}.safetensors"
        model.export(folder / name, "safetensors", with_state=self.plan.final.with_state)
        if (common := self._common_file(method, index)).exists():
            (self.out / COMMON / stem).mkdir(parents=True, exist_ok=True)
            shutil.copy(common, self.out / COMMON / stem / name)

    @property
    def can_travel(self) -> bool:
        """Whether other processes can load the code. Each would take memory of its own on a GPU."""
        sources = self.compute.sources
        code = (sources.model, sources.task, sources.step, sources.evaluate)
        is_of_program = any(isinstance(own, str) and own.startswith("__main__:") for own in code)
        return self.compute.device == "cpu" and not is_of_program


def _file_names(plan: Plan) -> list[str]:
    """Return a harmless name of a file for each site."""
    names = [re.sub(r"[^\w.-]|^[.-]", "_", plan.name_of(i))[:50] for i in range(plan.n)]
    are_distinct = len({name.casefold() for name in names}) == plan.n
    if are_distinct and not any(map(is_name_of_device, names)):
        return names
    return [f"{index}-{name}" for index, name in enumerate(names)]
