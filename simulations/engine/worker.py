"""One worker of an engine: a share of the peers, and of the columns of their models."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cached_property, partial
from operator import methodcaller
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn

from peer.data.dataset.dataset import is_text
from peer.data.dataset.partition import PeerData, Ties, blank_inputs, to_inputs
from peer.errors import UserError
from peer.learning.blend.alone.site_alone import tracks_of
from peer.learning.blend.blend import encoding_of
from peer.learning.blend.candidates import NETWORK
from peer.learning.blend.progress import Progress
from peer.learning.blend.registry import candidates_for
from peer.learning.blend.stage import BlendStage
from peer.learning.from_samples import module_of
from peer.learning.learner import (
    Learner,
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
from peer.learning.training.recipe import SiteRecipe
from peer.learning.training.schedule import judging, loss_sample
from peer.learning.training.scoring import Scorer
from peer.learning.training.sklearn_learner import EstimatorLearner
from peer.learning.training.tasks import task_for
from peer.learning.training.torch_learner import TorchLearner
from peer.learning.trial import check_same_model
from peer.learning.watching import learning_of
from peer.matching.panm.sketch import CountSketch
from peer.metrics.learning import Learning
from peer.plan import Plan
from peer.plan.catalog import model_of
from peer.rounds import rules
from peer.rounds.finisher import Step
from simulations.engine import trainer
from simulations.engine.job import Job, Lent, Pairs, Rows
from simulations.engine.matrices.distances import Distances
from simulations.engine.matrices.mixing import Mixer
from simulations.engine.objective import Objective
from simulations.engine.shares import Arena, peer_data, rows_of
from simulations.engine.stack import Stack, compose
from simulations.engine.trainer import balanced, train_alone

_IN_CACHE = 16_000_000
"""Bytes that a chunk may touch in a step: activations once, weights and velocities six times.

Measured: with more, the products wait for memory; with much less, Python's share grows.
"""
_SHARING = 16
"""Models that are tested on one batch of images: their first filters then fill the vectors."""


class Worker(Distances, Mixer):
    """Trains, compares, mixes and evaluates its share; every command reads and writes the arena."""

    def __init__(self, job: Job, arena: Arena) -> None:
        super().__init__(job, arena)
        self._task = task_for(job.plan, job.sources.task)
        self._own_step = job.sources.load_step()
        self._held = [*job.held]
        self._rows: list[Rows] = rows_of(arena.arrays, "train")
        self._test_rows: list[Rows] = rows_of(arena.arrays, "test")
        self._sketch = CountSketch(
            job.manifest.trainable, arena["sketches"].shape[2], job.plan.seed
        )
        self._learners: dict[int, Learner] = {}
        self._progress: dict[int, Progress] = defaultdict(Progress)
        if not job.stacked and self._own(None):  # beside a large site, a worker may have no peer
            self._learner(job.peers[0])  # whether the factory makes the same model here

    def hold(self, i: int, place: int) -> None:
        """From now on peer i has what holding `place` says, one after the n-th."""
        self._rows[i], self._test_rows[i] = self._rows[place], self._test_rows[place]
        if self._held:
            self._held[i] = self._held[place]
        replaced = self._learners.pop(i, None)
        if replaced is not None:
            state = local_state(replaced)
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
            sent = rules.rounded_for(self._plan, index, t, before=before, model=w, initial=initial)
            if sent is not None:
                self._put("trained", i, sent[:])
                sizes[index] = len(sent.encoded())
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
        """Do for stacked peers what `BlendStage.fit` does before the training of round t."""
        # A network on a site's own inputs fits into no stack: `BlendStage` catches up on it.
        stacked = [i for i in own if not encoding_of(NETWORK, self._job.own[self._job.first + i])]
        progress = {self._job.first + i: self._progress[i] for i in stacked}
        rows = {self._job.first + i: self._rows[i] for i in own}
        card = self._job.card
        candidates = candidates_for(self._plan, card.schema.shape, self._task, coded=card.is_coded)
        tracks = tracks_of(self._plan, has_estimators=candidates.own_models.has_estimators)
        for name, (plan, until, like) in tracks.items():
            alone = self._stack_trainer.following(plan)
            train_alone(
                alone, self._initial[0], progress, rows, track=name, t=min(t, until), like=like
            )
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
        return int(max(self._stack.fewest, min(most, budget // used)))

    # Losses

    def losses(self, t: int, pairs: Pairs, held: bool, lent: Lent | None) -> list[float]:
        """Return F_i(w_j) of the pairs, on round t's draw of peer i's training samples.

        `held`: on those that it holds out instead. A j from n on is a lent model. Consecutive pairs
        share work: those of one i the first convolution, or else those of one j its weights.
        """
        if not self._job.stacked:
            return [
                self._device_losses(i, [self._received(j, lent).cpu().numpy()], t, held)[0]
                for i, j in zip(pairs.i.tolist(), pairs.j.tolist(), strict=True)
            ]
        by_peer = self._stack.shares_images
        cuts = np.flatnonzero(np.diff(pairs.i if by_peer else pairs.j)) + 1
        values: list[float] = []
        for i, j in zip(np.split(pairs.i, cuts), np.split(pairs.j, cuts), strict=True):
            peers, senders = (i[:1], j) if by_peer else (i, j[:1])
            if len(peers):
                models = torch.stack([self._received(sender, lent) for sender in senders.tolist()])
                values += self._stacked_losses(models, peers.tolist(), t, held)
        return values

    def _stacked_losses(self, models: Tensor, peers: list[int], t: int, held: bool) -> list[float]:
        samples = [self._loss_rows(i, t, held) for i in peers]
        table = self._tables["train"]
        return trainer.mean_losses(self._stack, models, table, samples, self._named(peers))

    def _loss_rows(self, i: int, t: int, held: bool) -> Rows:
        own, index = self._rows[i], self._job.first + i
        if held:
            return own[judging(self._plan, index, len(own), self._ties(index, own))]
        return own[loss_sample(self._plan, index, t, len(own))]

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

    def learning(self, plan: Plan, t: int) -> dict[int, Learning | None]:
        """Return the figures of round t of a population's `plan`, by the plan's index."""
        exported = self._matrix("personal") if self._plan.has_personal_model else self._models
        return {
            self._job.first + i: learning_of(self._learner(i), plan, exported[i].cpu().numpy(), t)
            for i in self._own(None)
        }

    def evaluate_commonly(self, cluster: int, peers: Sequence[int]) -> dict[int, Scores] | str:
        """Return what `evaluate` does, on the common test set as a cluster has it.

        If a user's module or metric fails on other peers' samples, return the message.
        """
        x, y = self._job.common[cluster]
        own = self._own(peers)
        exported = self._matrix("personal") if self._plan.has_personal_model else self._models
        stacked = [i for i in own if self._job.stacked and not self._progress[i].has_ended]
        found = {}
        try:
            if stacked:
                table = replace(self._tables["test"], x=self._tensor(x), y=self._tensor(y))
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
        side_by_side = _SHARING if self._stack.shares_images else self._stack_trainer.chunk
        for chunk in balanced(peers, side_by_side):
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
        return self._stacked_losses(self._tensor(models), [i], t, held)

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
        make = partial(self._plain_learner, index, SiteRecipe())
        learner: Learner = (whole := make(plan, data))
        if plan.blends or plan.has_verdict:
            own = self._progress[i]
            learner = BlendStage(whole, plan, index, data, task=self._task, make=make, progress=own)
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
        return replace(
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

    def _plain_learner(
        self, index: int, recipe: SiteRecipe, plan: Plan, data: PeerData
    ) -> TorchLearner | EstimatorLearner:
        if model_of(plan.model).library == "sklearn":
            return EstimatorLearner(plan.model, data, plan, index)
        module = module_of(self._job.card, data.shape)
        device, task, step = self._job.device, self._task, self._own_step
        return TorchLearner(
            module, data, plan, index, device=device, task=task, step=step, recipe=recipe
        )

    def _module(self) -> nn.Module:
        """Return a module with all that lazy layers lack at first."""
        job = self._job
        module = module_of(job.card).cpu().to(torch.float32)
        with torch.random.fork_rng(devices=[]), torch.no_grad():
            blank = blank_inputs(2, job.card.schema.shape, text=is_text(self._arena["train_x"]))
            module.eval()(torch.from_numpy(blank))  # creates what lazy layers lack
        return module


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
