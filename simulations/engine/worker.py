"""One worker of an engine: a share of the peers, and of the columns of their models."""

from __future__ import annotations

import itertools
import warnings
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from operator import methodcaller
from typing import Any, NamedTuple, cast

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from peer.aggregation.mean import average
from peer.base.sources import Sources
from peer.compute.device import find_device
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import is_text
from peer.data.dataset.partition import PeerData, Ties, blank_inputs, to_inputs
from peer.data.encoding.own import OwnEncoding
from peer.errors import UserError
from peer.learning.blend.blend import encoding_of
from peer.learning.blend.candidates import NETWORK
from peer.learning.blend.finishing import Finishing, is_table
from peer.learning.blend.progress import Progress, tracks
from peer.learning.build import module_of
from peer.learning.learner import (
    Learner,
    Manifest,
    Scores,
    Vector,
    WithOtherTests,
    digest,
    local_state,
    proximal,
    restore,
)
from peer.learning.personal import with_personal
from peer.learning.training.prior import PRIOR
from peer.learning.training.schedule import judging, loss_sample
from peer.learning.training.scoring import Scorer
from peer.learning.training.sklearn_learner import EstimatorLearner
from peer.learning.training.tasks import task_for
from peer.learning.training.torch_learner import TorchLearner
from peer.learning.trial import check_same_model
from peer.matching.panm.sketch import CountSketch
from peer.plan import Plan
from peer.plan.catalog import model_of
from peer.plan.tables.data import Scale
from peer.rounds import rules
from peer.rounds.final_step import Step
from simulations.engine import trainer
from simulations.engine.common_samples import CommonTest
from simulations.engine.gauges import Gauges
from simulations.engine.objective import Objective
from simulations.engine.shares import Arena, Array, Field, peer_data, rows_of
from simulations.engine.stack import Stack, compose
from simulations.engine.trainer import balanced, train_alone

Rows = npt.NDArray[np.int64]

_MIXED = 1 << 19
"""Values of a column block of all models: they stay in a core's cache while they are mixed."""

_COMPARED = 4096
"""Columns of a block of a Gram matrix."""
_GRAM = 2000
"""Peers up to which exact cosines come from Gram matrices, whose size and time are of n^2."""
_GATHERED = 1024
"""Pairs whose vectors are gathered at a time, for more peers."""

_IN_CACHE = 16_000_000
"""Bytes that a chunk may touch in a step: activations once, weights and velocities six times.

Measured: with more, the products wait for memory; with much less, Python's share grows.
"""

LARGEST = {"float16": 65504.0, "bfloat16": float(torch.finfo(torch.bfloat16).max)}


@dataclass(frozen=True)
class Job:
    """What every worker of an engine is told once."""

    plan: Plan
    card: ModelCard
    stacked: bool
    exact: bool
    """Whether peers are mixed one at a time, as on a device."""
    mixed: bool
    """Whether stacks compute in mixed precision."""
    manifest: Manifest
    digest: str
    """That of every peer's model at the start."""
    device: str
    layout: dict[str, Field]
    first: int
    """The plan's index of the engine's peer 0: all other indices count from there."""
    peers: tuple[int, int]
    """First and last-but-one of the peers that this worker trains and evaluates."""
    columns: tuple[int, int]
    """The same of the columns that it compares."""
    modules: tuple[str, ...]
    """Those that register metrics of one's own."""
    sources: Sources
    target: Scale | None
    own: dict[int, OwnEncoding | None]
    """The own encodings of this worker's peers, by the plan's index."""
    held: Sequence[PeerData] = ()
    """The data of each holding, where the arena cannot have them."""
    common: Mapping[int, CommonTest] | None = None
    """The common test set by cluster, if the engine has one."""


class Pairs(NamedTuple):
    """Pairs (i, j): peer i wants to know how much peer j resembles it; each [number of pairs]."""

    i: Rows
    j: Rows


class Mixture(NamedTuple):
    """w_i = sum_j weight_ij w_j, the weights [entries] by rows (CSR), and where in them each row's
    own is [n]. Columns are those of the engine's models and the lent ones, by the plan's index.
    `momentum` is beta of `peer.rounds.rules.outer_step`; the rows `restarted` lose theirs."""

    starts: Rows
    columns: Rows
    weights: npt.NDArray[np.float64]
    own: Rows
    momentum: float = 0.0
    restarted: tuple[int, ...] = ()


class Lent(NamedTuple):
    """Models of other engines' peers, as they arrived, in the columns `start` to `stop`: they lie
    in the arena's array `lent`, by the plan's index. `before` of them come before the engine's."""

    models: int
    before: int
    start: int
    stop: int


_Mix = Callable[[Mixture, Tensor, Tensor], Tensor]
"""Mixes own models [n, columns] with all as they arrive [sources, columns]."""


class Worker(Gauges):
    """Trains, compares, mixes and evaluates its share; every command reads and writes the arena.

    On the CPU the matrices are the arena's own memory; on another device they live there, and the
    parent reads them through `fetch`.
    """

    def __init__(self, job: Job, arena: Arena) -> None:
        super().__init__(find_device(job.device), mixed=job.mixed)
        self._job = job
        self._plan = job.plan
        self._task = task_for(job.plan, job.sources.task)
        self._own_step = job.sources.load_step()
        self._arena = arena
        self._held = [*job.held]
        self._models, self._trained, self._initial = (
            self._matrix(name) for name in ("models", "trained", "initial")
        )
        self._previous = self._matrix("previous") if "previous" in arena.arrays else None
        self._rows: list[Rows] = rows_of(arena.arrays, "train")
        self._test_rows: list[Rows] = rows_of(arena.arrays, "test")
        trainable = job.manifest.trainable
        self._sketch: CountSketch | None = None
        if "sketches" in arena.arrays:
            self._sketch = CountSketch(trainable, arena["sketches"].shape[2], job.plan.seed)
        self._learners: dict[int, Learner] = {}
        self._progress: dict[int, Progress] = defaultdict(Progress)
        if not job.stacked and self._own(None):  # beside a large site, a worker may have no peer
            self._learner(job.peers[0])  # whether the factory makes the same model here

    def hold(self, i: int, place: int) -> None:
        """From now on peer i has what holding `place` says, one after the n-th."""
        self._rows[i], self._test_rows[i] = self._rows[place], self._test_rows[place]
        if self._held:
            self._held[i] = self._held[place]
        former = self._learners.pop(i, None)
        if former is not None:
            state = local_state(former)
            state.pop(PRIOR, None)  # it is that of the new samples
            restore(self._learner(i), state)
        self.__dict__.pop("_tested_alike", None)
        self.__dict__.pop("_objective", None)

    # Training

    def begin(self) -> None:
        """Begin a run: w_0 at the worker's peers, and learners that know of no run before."""
        own = slice(*self._job.peers)
        self._models[own] = self._trained[own] = self._initial
        if self._previous is not None:
            self._previous[own] = self._initial
        self._learners.clear()
        self._progress.clear()

    def train(
        self, t: int, peers: Sequence[int] | None = None, go_back: bool = False
    ) -> dict[int, bool]:
        """Compute w_i^{t-1/2} from w_i^{t-1}, and its norm, for the worker's part of `peers`.

        `go_back`: by `peer.rounds.rules.train`; w_i^{t-1} becomes the model that was trained.
        Returns the peers whose training diverged, and whether they went back.
        """
        own = self._own(peers)
        replaced = self._train_stacked(own, t) if self._job.stacked else {}
        told: dict[int, bool] = {}
        for i in own:
            if not self._job.stacked:
                replaced[i] = self._trained[i].clone()
                self._put("trained", i, self._learner(i).fit(self.fetch("models", i), t))
            if go_back and i in replaced:
                result = rules.train(
                    partial(self.fit_alone, i, anchor=None, t=t),
                    self.fetch("models", i).copy(),
                    replaced[i].cpu().numpy(),
                    self._job.plan,
                    self._job.manifest,
                    first=self.fetch("trained", i).copy(),
                )
                if result.diverged:
                    told[i] = result.went_back
                    self._put("models", i, result.start)
                    self._put("trained", i, result.model)
                    if self._previous is not None:
                        self._previous[i] = self._models[i]
            replaced.pop(i, None)
            self._arena["norms"][i] = trainer.norm(
                self._wire(self._trained[i]), self._job.manifest.trainable
            )
        return told

    def _train_stacked(self, own: Sequence[int], t: int) -> dict[int, Tensor]:
        """Train peers side by side; return the earlier trained models of those that diverged."""
        start, stop = self._job.peers
        if not own:
            return {}
        if self._plan.blends or self._plan.has_verdict:
            self._keep_up(own, t)
        if len(own) == stop - start:
            models, trained = self._models[start:stop], self._trained[start:stop]
            found = self._stack_trainer.fit(
                models, trained, self._named(own), self._rows[start:stop], t
            )
        else:
            trained = self._trained[own]  # a copy
            rows = [self._rows[i] for i in own]
            found = self._stack_trainer.fit(self._models[own], trained, self._named(own), rows, t)
            self._trained[own] = trained
        return {own[place]: before for place, before in found.items()}

    def fit_alone(self, i: int, model: Vector, anchor: Vector | None, t: int) -> Vector:
        """Return what peer i makes of `model` [e] in round t, near `anchor` [e] if there is one.

        The matrices stay as they are.
        """
        if not self._job.stacked:
            own = self._learner(i)
            return own.fit(model, t) if anchor is None else proximal(own).fit_near(model, anchor, t)
        models = self._tensor(model)[None]
        anchors = None if anchor is None else self._tensor(anchor)[None]
        trained = torch.empty_like(models)
        self._stack_trainer.fit(
            models, trained, self._named([i]), [self._rows[i]], t, anchors=anchors
        )
        result: Vector = trained[0].cpu().numpy()
        return result

    def quantise(self, t: int) -> dict[int, int]:
        """Quantise w_i^{t-1/2} of the worker's peers; return their bytes by the plan's index."""
        initial, sizes = self._arena["initial"][0, : self._job.manifest.trainable], {}
        for i in range(*self._job.peers):
            before, w, index = (
                self.fetch("models", i),
                self.fetch("trained", i),
                self._job.first + i,
            )
            sent = rules.quantised(self._plan, index, t, before=before, model=w, initial=initial)
            self._put("trained", i, sent.model)
            sizes[index] = len(sent.encoded)
        return sizes

    def personalise(self, t: int, restarted: Sequence[int]) -> None:
        """Compute the personal models of the worker's peers after round t."""
        personal = self._arena["personal"]
        for i in range(*self._job.peers):
            anew = t == 1 or self._job.first + i in restarted
            last, fit = None if anew else personal[i], partial(self.fit_alone, i, t=t)
            personal[i] = rules.personal_model(
                self._plan, last, self.fetch("models", i), fit, self._job.manifest
            )

    def finish(self, steps: Sequence[Step]) -> None:
        """Replace the exported models of the worker's peers by what their final steps, by the
        plan's index, make of them."""
        for i in range(*self._job.peers):
            step = steps[self._job.first + i]
            if self._plan.has_personal_model:
                personal = self._arena["personal"]
                personal[i] = self.at_learner(i, step, personal[i])
            else:
                self._put("models", i, self.at_learner(i, step, self.fetch("models", i)))

    def _keep_up(self, own: Sequence[int], t: int) -> None:
        """Do for stacked peers what `Finishing.fit` does before the training of round t."""
        # A network on a site's own inputs fits into no stack: `Finishing` catches up on it.
        stacked = [i for i in own if not encoding_of(NETWORK, self._job.own[self._job.first + i])]
        progress = {self._job.first + i: self._progress[i] for i in stacked}
        rows = {self._job.first + i: self._rows[i] for i in own}
        table = is_table(self._job.card.schema.shape, self._task, text=self._job.card.is_coded)
        for name, (plan, until) in tracks(self._plan, is_table=table).items():
            alone = self._stack_trainer.following(plan)
            train_alone(alone, self._initial[0], progress, rows, track=name, t=min(t, until))
        for i in own:
            if self._progress[i].must_weigh(self._plan, t):
                self.at_learner(i, methodcaller("weigh", self.fetch("models", i)))

    def _named(self, own: Sequence[int]) -> list[int]:
        """Return the plan's indices of the engine's peers."""
        return [self._job.first + i for i in own]

    def _own(self, peers: Sequence[int] | None) -> Sequence[int]:
        """Return which of `peers` (all if not given) are this worker's, in order."""
        start, stop = self._job.peers
        if peers is None:
            return range(start, stop)
        return [i for i in sorted(peers) if start <= i < stop]

    def sketch(self, peers: Sequence[int] | None = None) -> None:
        """CountSketches of g_i and h_i of the worker's peers, or of those of `peers`."""
        assert self._sketch is not None
        initial, trainable = self._arena["initial"][0], self._job.manifest.trainable
        for i in self._own(peers):
            w, before = self.fetch("trained", i), self.fetch("models", i)
            for place, origin in enumerate((before, initial)):
                update = (w - origin)[:trainable]
                self._arena["sketches"][i, place] = self._sketch.apply(update)

    @cached_property
    def _stack(self) -> Stack:
        job = self._job
        return compose(self._module(), job.manifest, job.card.schema.shape, mixed=job.mixed)

    @cached_property
    def _tables(self) -> dict[str, trainer.Table]:
        """The tables `train` and `test`."""
        return {
            name: trainer.Table(
                self._tensor(self._arena[f"{name}_x"]),
                self._tensor(self._arena[f"{name}_y"]),
                self._job.card.schema.scale,
                lambda peers: self._objective[np.asarray(peers) - self._job.first],
                self._ties,
            )
            for name in ("train", "test")
        }

    def _ties(self, index: int, rows: Rows) -> Ties:
        """Return the ties of the training `rows` of the plan's peer `index`."""
        unit = self._arena.arrays.get("train_unit")
        return Ties(None if unit is None else unit[rows], bool(self._arena["in_time"][index]))

    @cached_property
    def _objective(self) -> Objective:
        """Return that of all the engine's peers: any worker may take their losses."""
        inputs = self._plan.task.kind == "regression"
        peers = (self._data(i, labels_only=not inputs) for i in range(len(self._models)))
        return Objective.of_peers(self._plan, peers, self._device)

    @cached_property
    def _stack_trainer(self) -> trainer.StackTrainer:
        return trainer.StackTrainer(
            self._stack,
            self._tables["train"],
            self._plan,
            self._job.manifest.trainable,
            chunk=self._chunk(),
        )

    def _chunk(self) -> int:
        """Return how many clients work side by side.

        Small models are bound by the number of operations and gain from more clients in each; for
        large activations the chunk must stay in the cache. On a GPU, more is better.
        """
        inputs = torch.zeros(1, *self._job.card.schema.shape)
        bytes_per_sample = 4 * _activations(self._module(), inputs)
        used = self._plan.training.batch * bytes_per_sample + 24 * self._job.manifest.size
        budget = _IN_CACHE if self._device.type == "cpu" else 1 << 32
        most = 20 if self._device.type == "cpu" else 1 << 10
        return int(max(1, min(most, budget // used)))

    # Comparing

    def losses(self, t: int, pairs: Pairs, held: bool, lent: Lent | None) -> list[float]:
        """Return F_i(w_j) of the pairs, on round t's draw of peer i's training samples.

        `held`: on those that it holds out instead. A j from n on is a lent model. Pairs of one j
        are best given to one worker, one after another: they share its products.
        """
        if not self._job.stacked:
            return [
                self._device_losses(i, [self._received(j, lent).cpu().numpy()], t, held)[0]
                for i, j in zip(pairs.i.tolist(), pairs.j.tolist(), strict=True)
            ]
        found: list[float] = []
        cuts = np.flatnonzero(np.diff(pairs.j)) + 1
        for asking, j in zip(np.split(pairs.i, cuts), np.split(pairs.j, cuts), strict=True):
            if len(j):
                samples = [self._loss_rows(i, t, held) for i in asking.tolist()]
                model, table = self._received(int(j[0]), lent), self._tables["train"]
                peers = self._named(asking.tolist())
                found += trainer.mean_losses(self._stack, model, table, samples, peers)
        return found

    def _loss_rows(self, i: int, t: int, held: bool) -> Rows:
        own, index = self._rows[i], self._job.first + i
        if held:
            return own[judging(self._plan, index, len(own), self._ties(index, own))]
        return own[loss_sample(self._plan, index, t, len(own))]

    def cosines(self, pairs: Pairs) -> npt.NDArray[np.float64]:
        """Return, of the worker's columns, what exact cosines of the pairs are made of.

        [2 (of g, of h), 3, pairs]: own_i . arrived_j, own_i . own_i, arrived_j . arrived_j, where
        what arrives has the wire's precision. Up to `_GRAM` peers all pairs come from Gram matrices
        of column blocks, which at the usual l cost less than gathering the vectors of the pairs.
        """
        n, start, stop = len(self._models), *self._job.columns
        stop = min(stop, self._job.manifest.trainable)
        i, j = (torch.from_numpy(side) for side in pairs)
        gram = n <= _GRAM
        dots = torch.zeros(2, *((n, n) if gram else (len(i),)), dtype=torch.float64)
        squares = torch.zeros(2, 2, n, dtype=torch.float64)
        for first in range(start, stop, _COMPARED):
            block = slice(first, min(first + _COMPARED, stop))
            w, before, initial = (
                matrix[:, block] for matrix in (self._trained, self._models, self._initial)
            )
            own = (w - before, w - initial)
            arrived = (self._wire(own[0]), self._wire(w) - initial)
            for place in range(2):
                if gram:
                    dots[place] += (own[place] @ arrived[place].T).cpu()
                else:
                    for begin in range(0, len(i), _GATHERED):
                        part = slice(begin, begin + _GATHERED)
                        products = own[place][i[part]] * arrived[place][j[part]]
                        dots[place, part] += products.sum(dim=1, dtype=torch.float64).cpu()
                for side, vectors in enumerate((own[place], arrived[place])):
                    squares[place, side] += vectors.double().square().sum(dim=1).cpu()
        compared = dots[:, i, j] if gram else dots
        return torch.stack([compared, squares[:, 0, i], squares[:, 1, j]], dim=1).numpy()

    def squared_distances(self, pairs: Pairs) -> npt.NDArray[np.float64]:
        """Return, of the worker's columns, what ||w_j - w_i||^2 of the pairs is made of: [pairs],
        w_j as it arrives. Pairs (i, i) are of w_i^{t-1/2} and w_i^{t-1}: one's own update."""
        start, stop = self._job.columns
        found = torch.zeros(len(pairs.i), dtype=torch.float64)
        for place, (i, j) in enumerate(zip(pairs.i.tolist(), pairs.j.tolist(), strict=True)):
            own = self._trained[i, start:stop].double()
            other = (
                self._models[i, start:stop] if i == j else self._wire(self._trained[j, start:stop])
            )
            found[place] = (other.double() - own).square().sum()
        return found.numpy()

    # Mixing

    def mix(self, mixture: Mixture, start: int, stop: int, lent: Lent | None) -> None:
        """w_i^t of all peers in the columns `start` to `stop`: own models as they are, others' by
        wire."""
        if self._plan.training.statistics == "local":
            kept = slice(max(start, self._job.manifest.trainable), stop)
            self._models[:, kept] = self._trained[:, kept]
            stop = min(stop, self._job.manifest.trainable)
        sources = len(self._models) + (lent.models if lent else 0)
        before = lent.before if lent else 0
        mix = (
            self._mix_exactly
            if self._job.exact
            else self._mix_by_products(mixture, sources, before)
        )
        width = max(64, _MIXED // sources)
        for first in range(start, stop, width):
            block = slice(first, min(first + width, stop))
            w = self._trained[:, block]
            wire = self._wire(w)
            if lent is not None:
                there = slice(block.start - lent.start, block.stop - lent.start)
                # In the plan's order of peers: sums of floats depend on it.
                others_wire = self._lent(lent)[:, there]
                wire = torch.cat([others_wire[: lent.before], wire, others_wire[lent.before :]])
            mixed = mix(mixture, w, wire)
            if self._previous is not None:
                self._add_outer_step(mixed, block, mixture)
            self._models[:, block] = mixed

    def _add_outer_step(self, mixed: Tensor, block: slice, mixture: Mixture) -> None:
        """Add `peer.rounds.rules.outer_step` to the averages [n, columns] of a block."""
        assert self._previous is not None
        learned = slice(block.start, min(block.stop, self._job.manifest.trainable))
        restarted = [*mixture.restarted]
        if mixture.momentum and learned.start < learned.stop:
            step = self._models[:, learned] - self._previous[:, learned]
            step *= mixture.momentum
            step[restarted] = 0
            mixed[:, : learned.stop - learned.start] += step
        self._previous[:, block] = self._models[:, block]
        self._previous[restarted, block] = mixed[restarted]

    def _mix_by_products(self, mixture: Mixture, sources: int, before: int) -> _Mix:
        """Return what mixes [n, columns] by one sparse product."""
        n, weights = len(self._models), mixture.weights.astype(np.float32)
        starts, columns, values = (
            self._tensor(part) for part in (mixture.starts, mixture.columns, weights)
        )
        with warnings.catch_warnings():
            warnings.filterwarnings("ignore", message="Sparse CSR tensor support")  # "in beta"
            matrix = torch.sparse_csr_tensor(
                starts, columns, values, (n, sources), check_invariants=True
            )
        own = self._tensor(weights[mixture.own])[:, None]
        rounded = self._plan.network.precision != "float32"

        def mix(_: Mixture, w: Tensor, wire: Tensor) -> Tensor:
            mixed = matrix @ wire
            return mixed.addcmul_(own, w - wire[before : before + n]) if rounded else mixed

        return mix

    def _mix_exactly(self, mixture: Mixture, w: Tensor, wire: Tensor) -> Tensor:
        """Mix [n, columns] as a device does, bit by bit."""
        own, arrived = w.cpu().numpy(), wire.cpu().numpy()
        mixed = np.empty_like(own)
        for i, (start, stop) in enumerate(itertools.pairwise(mixture.starts.tolist())):
            mine = int(mixture.own[i])
            others = [place for place in range(start, stop) if place != mine]
            mixed[i] = average(
                own[i],
                [arrived[mixture.columns[place]] for place in others],
                [float(mixture.weights[place]) for place in (mine, *others)],
            )
        return self._tensor(mixed)

    # Evaluating

    def evaluate(self, peers: Sequence[int] | None = None) -> dict[int, Scores]:
        """Return the scores of the exported models on own test sets, for the worker's `peers`."""
        own = self._own(peers)
        exported = self._matrix("personal") if self._plan.has_personal_model else self._models
        asked = {i for i in own if self._job.stacked and not self._progress[i].has_ended}
        found = {
            i: self._learner(i).evaluate(exported[i].cpu().numpy()) for i in own if i not in asked
        }
        if not asked:
            return found
        for members in self._tested_alike:
            chosen = [i for i in members if i in asked]
            rows = self._test_rows[members[0]]
            found |= self._stacked_scores(exported, chosen, self._tables["test"], rows)
        return found

    def evaluate_commonly(self, cluster: int, peers: Sequence[int]) -> dict[int, Scores] | str:
        """Return what `evaluate` does, on the common test set as a cluster has it.

        If a user's module or metric fails on other peers' samples, return the message.
        """
        assert self._job.common is not None
        x, y = self._job.common[cluster]
        own = self._own(peers)
        exported = self._matrix("personal") if self._plan.has_personal_model else self._models
        stacked = [i for i in own if self._job.stacked and not self._progress[i].has_ended]
        found = {}
        try:
            if stacked:
                stored = np.ascontiguousarray(np.moveaxis(x, 1, -1)) if self._stack.images else x
                table = replace(self._tables["test"], x=self._tensor(stored), y=self._tensor(y))
                found = self._stacked_scores(exported, stacked, table, np.arange(len(y)))
            if others := [i for i in own if i not in found]:
                inputs = to_inputs(x, self._job.card.schema.scale)
                for i in others:
                    learner = cast(WithOtherTests, self._learner(i))
                    found[i] = learner.evaluate_on(exported[i].cpu().numpy(), inputs, y)
        except UserError as error:
            return error.message
        return found

    def _stacked_scores(
        self, exported: Tensor, peers: list[int], table: trainer.Table, rows: Rows
    ) -> dict[int, Scores]:
        """Return the scores of some peers' `exported` models [n, e] on the same rows of a table."""
        scorer = Scorer(self._plan, self._task, self._job.card.schema.classes, self._job.target)
        found: dict[int, Scores] = {}
        for chunk in balanced(peers, self._stack_trainer.chunk):
            models = exported.index_select(0, torch.tensor(chunk, device=self._device))
            named = self._named(chunk)
            scores = trainer.evaluate(self._stack, models, table, rows, scorer, peers=named)
            found.update(zip(chunk, scores, strict=True))
        return found

    @cached_property
    def _tested_alike(self) -> list[list[int]]:
        """The worker's peers, those of one test set together: they share its inputs."""
        groups: dict[bytes, list[int]] = {}
        for i in range(*self._job.peers):
            groups.setdefault(self._test_rows[i].tobytes(), []).append(i)
        return list(groups.values())

    # One peer at a time, by the device's own path

    def losses_of(self, i: int, count: int, t: int, held: bool) -> list[float]:
        """Return F_i of the first `count` models of the arena's `asked`, as `losses` does."""
        models = self._arena["asked"][:count]
        if not self._job.stacked:
            return self._device_losses(i, [*models], t, held)
        rows, table = [self._loss_rows(i, t, held)], self._tables["train"]
        tensors, peers = map(self._tensor, models), self._named([i])
        return [trainer.mean_losses(self._stack, w, table, rows, peers)[0] for w in tensors]

    def _device_losses(self, i: int, models: list[Vector], t: int, held: bool) -> list[float]:
        own = self._learner(i)
        return own.held_losses(models) if held else own.train_losses(models, t)

    def at_learner(self, i: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return `function(learner, *arguments)` of the learner of peer i."""
        return function(self._learner(i), *arguments)

    def _learner(self, i: int) -> Learner:
        """Return the learner of peer i. It stays, for it may keep state of its own; beside a stack
        only its `Progress` does, as a learner holds a model and a copy of the data."""
        if i in self._learners:
            return self._learners[i]
        job, plan = self._job, self._plan
        index, data = job.first + i, self._data(i)
        make = partial(self._plain_learner, index)
        learner: Learner = (whole := make(plan, data))
        if plan.blends or plan.has_verdict:
            own = self._progress[i]
            learner = Finishing(whole, plan, index, data, task=self._task, make=make, progress=own)
        learner = with_personal(learner, plan)
        if not job.stacked:
            check_same_model(index, digest(learner), job.digest)
            self._learners[i] = learner
        return learner

    def _data(self, i: int, *, labels_only: bool = False) -> PeerData:
        """Return a copy of what peer i holds, as a device has it; or its training labels only."""
        if self._held:
            return self._held[i]
        job, rows = self._job, (self._rows[i], self._test_rows[i])
        schema, arrays = job.card.schema, self._arena.arrays
        taken = (rows[0][:0], rows[1][:0]) if labels_only else rows
        data = peer_data(arrays, *taken, scale=schema.scale, classes=schema.classes)
        data = replace(
            data,
            train_y=arrays["train_y"][rows[0]],
            class_names=schema.class_names,
            target=job.target,
            pretrained=job.card.base is not None,
            encoding=job.card.encoding,
            coded=job.card.is_coded,
            fields=job.card.fields,
            calling=job.card.calling,
            in_time=bool(arrays["in_time"][job.first + i]),
            own=job.own.get(job.first + i),
        )
        if job.stacked and self._stack.images:  # the arena has them with their channels last
            first = [
                np.ascontiguousarray(np.moveaxis(x, 3, 1)) for x in (data.train_x, data.test_x)
            ]
            data = replace(data, train_x=first[0], test_x=first[1], shape=job.card.schema.shape)
        return data

    def _plain_learner(
        self, index: int, plan: Plan, data: PeerData
    ) -> TorchLearner | EstimatorLearner:
        if model_of(plan.model).library == "sklearn":
            return EstimatorLearner(plan.model, data, plan, index)
        module = module_of(self._job.card, data.shape)
        return TorchLearner(
            module, data, plan, index, device=self._job.device, task=self._task, step=self._own_step
        )

    def _module(self) -> nn.Module:
        """Return a module with all that lazy layers lack at first."""
        job = self._job
        module = module_of(job.card).cpu().to(torch.float32)
        with torch.random.fork_rng(devices=[]), torch.no_grad():
            blank = blank_inputs(2, job.card.schema.shape, text=is_text(self._arena["train_x"]))
            module.eval()(torch.from_numpy(blank))  # creates what lazy layers lack
        return module

    # The rest

    def set_models(self, models: Array, rows: int | slice = slice(None)) -> None:
        """Start from other models than w_0, in those rows of [n, e]."""
        self._models[rows].copy_(torch.from_numpy(models))

    def fetch(self, name: str, rows: int | slice) -> Array:
        """Return those rows of `models` or `trained` [n, e] as they are on the device."""
        matrix = self._models if name == "models" else self._trained
        return matrix[rows].cpu().numpy()

    def _matrix(self, name: str) -> Tensor:
        return self._tensor(self._arena[name])

    def _tensor(self, array: Array) -> Tensor:
        return torch.from_numpy(array).to(self._device)

    def _put(self, name: str, i: int, vector: Vector) -> None:
        matrix = self._models if name == "models" else self._trained
        matrix[i] = torch.from_numpy(vector)

    def _received(self, j: int, lent: Lent | None) -> Tensor:
        """Return w_j [e] as it arrives."""
        n = len(self._trained)
        return self._wire(self._trained[j]) if j < n else self._lent(lent)[j - n]

    def _lent(self, lent: Lent | None) -> Tensor:
        """Return lent models [models, columns]."""
        assert lent is not None
        width = lent.stop - lent.start
        return self._tensor(self._arena["lent"][: lent.models * width].reshape(-1, width))

    def _wire(self, values: Tensor) -> Tensor:
        """Return values as they arrive: in the wire's precision, and no larger than it holds."""
        precision = self._plan.network.precision
        if precision == "float32":
            return values
        largest = LARGEST[precision]
        return values.clamp(-largest, largest).to(getattr(torch, precision)).float()


def _activations(module: nn.Module, inputs: Tensor) -> int:
    """Return how many values all layers put out for `inputs`."""
    counted = [inputs.numel()]
    hooks = [
        part.register_forward_hook(lambda _m, _i, output: counted.append(output.numel()))
        for part in module.modules()
        if not list(part.children())
    ]
    with torch.no_grad():
        module.eval()(inputs)
    for hook in hooks:
        hook.remove()
    return sum(counted)
