"""The engine: all peers' models as matrices, and one single-thread process a core.

Peers are dealt to the workers in contiguous ranges of about equal work; comparing and mixing are
dealt by columns, so that every value is read once. Nothing outlives an engine: its memory has no
name (`shares`), and its workers end with the pipe to their parent.
"""

from __future__ import annotations

import itertools
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, Self, TypeVar

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.recipe import DAMPED
from peer.base.sources import Sources
from peer.data.dataset.lazy_rows import makes_batches
from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.from_samples import card_of, load_data
from peer.learning.learner import UNTESTED, Scores, Vector, has_own_step
from peer.learning.training.budget import spent_by
from peer.learning.training.schedule import samples_per_round, with_eps
from peer.learning.training.tailoring import with_loaders_batch
from peer.learning.trial import check_samples
from peer.metrics.learning import Learning
from peer.metrics.rows import METRICS
from peer.plan import Plan
from peer.rounds.finisher import Step
from peer.rounds.rules import OWN_WEIGHT
from peer.system.limits import cores
from simulations.engine.common_samples import common_tests
from simulations.engine.crew import Crew, Here, Processes
from simulations.engine.description import describe
from simulations.engine.estimate import check_memory
from simulations.engine.job import Job, Lent, Mixture, Pairs
from simulations.engine.matrices.matrices import WORKED_ON
from simulations.engine.shares import Arena, Array, Holding, Shares, lay_out, memory_of

Item = TypeVar("Item")

LENT = 1 << 24
"""Values of lent models that a shard has room for, or one model."""
_ASKED = 8
"""Models handed over at a time for their losses: through a pipe, copying took longer than these."""


class Commands(ABC):
    """The commands that an engine passes on unchanged to its workers, or to its shards."""

    plan: Plan
    stacked: bool

    def begin(self) -> None:
        """Begin a run: w_0 at every peer, no epsilon spent, buffers outside the vector reset."""
        self._everyone("begin")

    def quantise(self, t: int) -> dict[int, int]:
        """Quantise every w_i^{t-1/2} of round t; return their bytes by the plan's index."""
        return {i: size for own in self._everyone("quantise", t) for i, size in own.items()}

    def personalise(self, t: int, restarted: Sequence[int]) -> None:
        """Compute every peer's `peer.rounds.rules.personal_model` after round t.

        That of the peers `restarted`, by the plan's index, begins anew.
        """
        self._everyone("personalise", t, restarted)

    def finish(self, steps: Sequence[Step]) -> None:
        """Replace each peer's `exported` model by what its final step makes of it; the `steps` are
        by the plan's index."""
        self._everyone("finish", steps)

    def learning(self, plan: Plan, t: int) -> dict[int, Learning | None]:
        """Return the figures of round t of a population's `plan`, by its index. Stacked models have
        none, since no learner has trained them."""
        by_worker = [] if self.stacked else self._everyone("learning", plan, t)
        return {i: learning for of_worker in by_worker for i, learning in of_worker.items()}

    def at_learner(self, i: int, function: Callable[..., Item], *arguments: Any) -> Item:
        """Return `function(learner, *arguments)` of the device's own learner of peer i."""
        found: Item = self._of_peer("at_learner", i, function, *arguments)
        return found

    @cached_property
    def has_own_step(self) -> bool:
        """Whether the user's code trains the models, which no stack does."""
        return not self.stacked and self.at_learner(0, has_own_step)

    def epsilon_of(self, i: int) -> float | None:
        """Return what peer i has spent of epsilon in this run, None without privacy."""
        return self.at_learner(i, spent_by) if self.plan.has_noise else None

    @abstractmethod
    def _everyone(self, name: str, *arguments: Any) -> list[Any]:
        """Call a method of every worker or shard, and return all results."""

    @abstractmethod
    def _of_peer(self, name: str, i: int, *arguments: Any) -> Any:
        """Call a method for peer i where that peer is, and return the result."""


class Engine(Commands):
    """Trains, compares, mixes and evaluates all peers of a plan.

    `models` are w_i^t and `trained` are w_i^{t-1/2}, each [n, e]; `sketches` [n, 2, buckets] are
    those of g_i and h_i; `norms` [n] are the Euclidean norms of the trained models as they arrive;
    `samples` [n] are the peers' numbers of training samples, `workers` that of processes.
    `card` is that of the peers' model.
    Close it, or use it in a `with`.
    """

    def __init__(
        self,
        plan: Plan,
        *,
        data: str | None = None,
        model: str | None = None,
        workers: int | None = None,
        exact: bool = False,
        device: str = "cpu",
        precision: str = "float32",
        holdings: Sequence[Holding] | None = None,
        shard: range | None = None,
        most: int | None = None,
        sources: Sources | None = None,
        common_test: bool = False,
    ) -> None:
        """Load and deal the data, and start the workers.

        `data` and `model` are a spec and an import path instead of the plan's. `workers`: how many
        processes; one a core if not given; 0 for this process, which a GPU needs. `exact`: train
        one peer at a time as a device does, bit by bit. `precision` is that of the products'
        operands where models are stacked, float32 or bfloat16. `holdings` say what each peer
        holds, and what else some may `hold` later. `shard`: the peers of the plan that this engine
        has, with what they deal; all other methods count from its first. `most`: see
        `Shares.check_held`. `sources` replace `data` and `model`; objects among them need 0
        workers. `common_test`: prepare for `evaluate_commonly`. Raises UserError.
        """
        self.plan = plan
        self.peers = range(plan.n) if shard is None else shard
        if holdings is None or shard is not None:
            holdings = [Holding(i, plan.cluster_of(i)) for i in self.peers]
        sources = sources or Sources(data, model)
        dataset = load_data(plan, sources, dealt=True, device=device)
        self.card = card_of(plan, dataset, sources)
        shares = Shares.deal(dataset, plan, holdings)
        held: list[PeerData] = []
        if makes_batches(dataset.train_x) and most is None and shard is None:
            # The user's loaders make the batches, and no shared memory can hold a loader.
            held = [own.data_in(dataset, plan) for own in holdings]
            shares = shares.without_inputs()
            workers = 0
        shares.check_held(most)
        self._common = common_tests(dataset, plan, holdings) if common_test else {}
        mixed = precision == "bfloat16"
        if mixed and plan.privacy.enabled:
            raise UserError("gradients by sample are in float32 only", "leave out --precision")
        counts = [len(own) for own in shares.train.rows]
        for samples in counts:
            check_samples(plan, samples)
        described = describe(plan, dataset, self.card, device, counts, mixed=mixed, sources=sources)
        self.manifest, initial, stack = described.manifest, described.initial, described.stack
        self.stacked = stack is not None and not exact and _can_stack(plan)
        self._shares_weights = self.stacked and stack is not None and not stack.shares_images
        n, e = len(self.peers), self.manifest.size
        fields = shares.fields() | self._model_fields(is_shard=shard is not None)
        workers = _worker_count(workers, device, n)
        layout = lay_out(fields)
        check_memory(plan, e, memory_of(layout), workers, n)
        self._arena = Arena(layout)
        shares.fill(self._arena.arrays)
        self._arena["initial"][0] = initial
        self.samples: list[int] = self._arena["train_counts"][:n].tolist()
        self.sketches, self.norms = self._arena["sketches"], self._arena["norms"]

        self.workers, self.exact = workers, exact
        count = max(1, workers)
        peers = _ranges(np.array([samples_per_round(plan, m) for m in self.samples]), count)
        self._columns = _ranges(np.ones(e), count)
        modules = tuple(dict.fromkeys(own.__module__ for own in METRICS.values()))
        jobs = [
            Job(
                with_loaders_batch(with_eps(plan, dataset.calling), dataset.batch_size),
                self.card, self.stacked, exact,
                mixed, self.manifest, described.digest, device, self._arena.layout,
                self.peers.start, own, part, modules, sources, dataset.target,
                {i: dataset.own_of(i) for i in self.peers[slice(*own)]}, held, self._common,
            )
            for own, part in zip(peers, self._columns, strict=True)
        ]  # fmt: skip
        if workers and "__main__" in (*modules, (sources.texts.task or "").partition(":")[0]):
            raise UserError(
                "a task or a metric is defined in the program itself, where other processes "
                "cannot find it",
                "put it into a module of its own",
            )
        self._owner = np.repeat(np.arange(count), [stop - start for start, stop in peers])
        self._crew: Crew = (
            Here(jobs[0], self._arena) if not workers else Processes(jobs, self._arena.descriptor)
        )
        self._scores = dict.fromkeys(range(n), UNTESTED)
        self._on_device = device != "cpu"
        self.begin()

    def _model_fields(self, *, is_shard: bool) -> dict[str, tuple[tuple[int, ...], str]]:
        """Return the shape and dtype of the arena's arrays of models."""
        plan = self.plan
        n = len(self.peers)
        e = self.manifest.size
        fields: dict[str, tuple[tuple[int, ...], str]] = {
            "models": ((n, e), "<f4"),
            "trained": ((n, e), "<f4"),
            "initial": ((1, e), "<f4"),
            "asked": ((_ASKED, e), "<f4"),
            "sketches": ((n, 2, plan.sketch_buckets(self.manifest.trainable)), "<f4"),
            "norms": ((n,), "<f8"),
        }
        if plan.outer_momentum:
            fields["previous"] = ((n, e), "<f4")
        if plan.has_personal_model:
            fields["personal"] = ((n, e), "<f4")
        if is_shard:
            fields["lent"] = ((max(LENT, e),), "<f4")
        return fields

    @property
    def initial(self) -> Vector:
        """w_0 [e]."""
        initial: Vector = self._arena["initial"][0]
        return initial

    @property
    def models(self) -> Array:
        """w_i^t [n, e]: on the CPU the memory itself, from elsewhere a copy."""
        return self._fetch("models")

    @property
    def trained(self) -> Array:
        """w_i^{t-1/2} [n, e]: on the CPU the memory itself, from elsewhere a copy."""
        return self._fetch("trained")

    @property
    def exported(self) -> Array:
        """The models [n, e] that peers evaluate and export: their personal ones, or `models`."""
        return self._arena["personal"] if self.plan.has_personal_model else self.models

    def trained_by(self, i: int) -> Vector:
        """Return a copy of w_i^{t-1/2} [e] of one peer."""
        trained: Vector = self._fetch("trained", i).copy()
        return trained

    def matrices(self) -> dict[str, Array]:
        """Return by name the matrices [n, e] that a round leaves to the next; see `models`."""
        arrays = self._arena.arrays
        kept = {name: self._fetch(name) for name in WORKED_ON if name in arrays}
        return kept | ({"personal": arrays["personal"]} if "personal" in arrays else {})

    def set_matrices(self, matrices: Mapping[str, Array]) -> None:
        """Go on from the `matrices` of an engine of the same plan."""
        for name, matrix in matrices.items():
            self._arena[name][:] = matrix
            if self._on_device and name in WORKED_ON:
                self._everyone("set_models", matrix, slice(None), name)

    def reset(self, models: Sequence[Vector] | Array) -> None:
        """Go on from `models`, one [e] for each peer."""
        if self._on_device:
            self._crew.ask("set_models", [(np.stack(list(models)),)])
            return
        # One by one: the same few vectors may serve all peers, and need no second matrix.
        for row, model in zip(self._arena["models"], models, strict=True):
            row[:] = model

    def set_model(self, i: int, model: Vector) -> None:
        """Let peer i go on from `model` [e]. Writing into `models` would not reach a GPU."""
        if self._on_device:
            self._crew.ask("set_models", [(model.copy(), i)])
        else:
            self._arena["models"][i] = model

    def set_exported(self, i: int, model: Vector) -> None:
        """Make `model` [e] the one that peer i evaluates and exports."""
        if self.plan.has_personal_model:
            self._arena["personal"][i] = model
        else:
            self.set_model(i, model)

    def hold(self, i: int, place: int) -> None:
        """From now on peer i has what holding `place` (one after the n-th) says."""
        self.samples[i] = int(self._arena["train_counts"][place])
        self._everyone("hold", i, place)

    def train(
        self, t: int, peers: Sequence[int] | None = None, *, go_back: bool = False
    ) -> dict[int, bool]:
        """Local training of round t at every peer, or at `peers` alone.

        `go_back`: by `peer.rounds.rules.train`, to the last w_i^{t-1/2}; `models` become what was
        trained. Returns the peers whose training diverged, and whether they went back.
        """
        told = self._everyone("train", t, peers, go_back)
        return {i: went_back for own in told for i, went_back in own.items()}

    def fit_alone(self, i: int, model: Vector, t: int, anchor: Vector | None = None) -> Vector:
        """Return what peer i makes of `model` [e] in round t, with the proximal term towards
        `anchor` [e] if there is one; no matrix changes."""
        fitted: Vector = self._of_peer("fit_alone", i, model, anchor, t)
        return fitted

    def sketch(self, peers: Sequence[int] | None = None) -> None:
        """Sketch every g_i and h_i of the last training, or those of `peers` alone."""
        self._everyone("sketch", peers)

    def losses(
        self,
        t: int,
        pairs: Sequence[tuple[int, int]],
        *,
        held: bool = False,
        lent: Lent | None = None,
    ) -> list[float]:
        """Return F_i(w_j^{t-1/2}) of every pair (i, j), w_j as it arrives.

        On round t's draw of peer i's training samples; `held`: on those that it holds out. A j from
        n on is a model that is `lent`.
        """
        if not pairs:
            return []
        i, j = np.array(pairs, dtype=np.int64).T
        # Pairs of one model go to one worker, which reads its weights once. But the worker of i has
        # its learner, and a convolution gains more from reading i's images once.
        order = np.lexsort((i, j)) if self._shares_weights else np.argsort(i, kind="stable")
        if self._shares_weights:
            first = np.flatnonzero(np.diff(j[order], prepend=-1))
            cuts = [0, *first[1:], len(order)]
            ideal = np.linspace(0, len(order), self._crew.count + 1)[1:-1]
            ends = [cuts[int(np.abs(np.array(cuts) - place).argmin())] for place in ideal]
            parts = np.split(order, ends)
        else:
            parts = [order[self._owner[i[order]] == w] for w in range(self._crew.count)]
        answers = self._crew.ask(
            "losses", [(t, Pairs(i[part], j[part]), held, lent) for part in parts]
        )
        found = np.empty(len(pairs))
        for part, values in zip(parts, answers, strict=True):
            found[part] = values
        result: list[float] = found.tolist()
        return result

    def cosines(self, pairs: Sequence[tuple[int, int]]) -> npt.NDArray[np.float64]:
        """Return [2 (g, h), 3, pairs]: own_i . arrived_j, and the two squared norms."""
        i, j = np.array(pairs, dtype=np.int64).reshape(-1, 2).T
        parts = self._everyone("cosines", Pairs(i, j))
        total: npt.NDArray[np.float64] = sum(parts[1:], start=parts[0])
        return total

    def distances(self, pairs: Sequence[tuple[int, int]]) -> list[float]:
        """Return ||w_j - w_i|| of every pair (i, j), w_j as it arrives; of a pair (i, i) the norm
        of its update, ||w_i^{t-1/2} - w_i^{t-1}||."""
        i, j = np.array(pairs, dtype=np.int64).reshape(-1, 2).T
        squares = sum(self._everyone("squared_distances", Pairs(i, j)))
        lengths: list[float] = np.sqrt(squares).tolist()
        return lengths

    def mix(
        self,
        neighbours: Sequence[Sequence[int]],
        weights: Sequence[float],
        clips: Sequence[Mapping[int, float]] | None = None,
        shares: Sequence[Mapping[int, float] | None] | None = None,
        *,
        momentum: float = 0.0,
        restarted: Sequence[int] = (),
    ) -> None:
        """w_i^t = the mean of w_i^{t-1/2} and its neighbours', weighted by `weights` [n].

        `clips`: by i and j, to what share (1 if not given) w_j's difference from w_i is shortened.
        `shares`: for each i weights of its own (`rules.choose`), None for `weights`. `momentum`:
        of `rules.outer_step`, for an engine whose plan has some; the peers `restarted` lose theirs.
        """
        peers = range(self.plan.n)
        mixture = mixture_of(peers, neighbours, weights, clips, shares, exact=self.exact)
        self.mix_columns(mixture._replace(momentum=momentum, restarted=(*restarted,)))

    def mix_columns(self, mixture: Mixture, lent: Lent | None = None) -> None:
        """Mix all columns, or those of the models that are `lent`."""
        parts = self._columns
        if lent is not None:
            cuts = np.linspace(lent.start, lent.stop, self._crew.count + 1).astype(int).tolist()
            parts = list(itertools.pairwise(cuts))
        self._crew.ask("mix", [(mixture, *part, lent) for part in parts])

    def evaluate(self, peers: Sequence[int] | None = None) -> list[Scores]:
        """Return every peer's scores of `exported` on its test set, earlier ones beyond `peers`."""
        for found in self._everyone("evaluate", peers):
            self._scores.update(found)
        return list(self._scores.values())

    def evaluate_commonly(self, clusters: Mapping[int, int]) -> dict[int, Scores]:
        """Return the scores of `exported` on the common test set, for peers with these `clusters`.

        There are none without such a set, or once a model has failed on it.
        """
        scores: dict[int, Scores] = {}
        for cluster in set(clusters.values()) if self._common else ():
            peers = [i for i, own in clusters.items() if own == cluster]
            for found in self._everyone("evaluate_commonly", cluster, peers):
                if isinstance(found, str):
                    warn_once(f"the common test set is left out, because on it {found}")
                    self._common = {}
                    return {}
                scores |= found
        return scores

    def losses_of(
        self, i: int, models: Sequence[Vector], t: int, held: bool = False
    ) -> list[float]:
        """Return F_i of `models`, each [e], on the samples that `losses` takes."""
        asked = self._arena["asked"]
        found: list[float] = []
        for first in range(0, len(models), _ASKED):
            part = models[first : first + _ASKED]
            for row, model in zip(asked, part, strict=False):
                row[:] = model
            found += self._of_peer("losses_of", i, len(part), t, held)
        return found

    def peak(self) -> float:
        """Return the operations a second of square matrix products on all workers."""
        return float(sum(self._everyone("peak")))

    def cpu_seconds(self) -> float:
        """Return the seconds of a core that all workers have had, waits for one left out."""
        return float(sum(self._everyone("cpu_seconds")))

    def memory(self) -> float:
        """Return MiB in use by this process and the workers, what they share counted once."""
        return self._crew.memory()

    def gpu_memory(self) -> float:
        """Return the most MiB of a GPU's memory that tensors have taken so far; 0 on the CPU."""
        return float(sum(self._everyone("gpu_memory")))

    def synchronize(self) -> None:
        """Wait until everything asked for is done: a GPU is still at it when a call returns."""
        if self._on_device:
            self._everyone("synchronize")

    def close(self) -> None:
        """End the workers."""
        self._crew.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _everyone(self, name: str, *arguments: Any) -> list[Any]:
        return self._crew.ask(name, [arguments] * self._crew.count)

    def _of_peer(self, name: str, i: int, *arguments: Any) -> Any:
        return self._crew.one(int(self._owner[i]), name, i, *arguments)

    def _fetch(self, name: str, rows: int | slice = slice(None)) -> Array:
        if not self._on_device:
            return self._arena[name][rows]
        found: Array = self._crew.one(0, "fetch", name, rows)
        return found


def mixture_of(
    peers: range,
    neighbours: Sequence[Sequence[int]],
    weights: Sequence[float],
    clips: Sequence[Mapping[int, float]] | None = None,
    shares: Sequence[Mapping[int, float] | None] | None = None,
    *,
    exact: bool = False,
) -> Mixture:
    """Return how `peers` average with their `neighbours`, whose columns are as they are given.

    See `Engine.mix`. `exact`: weights are not scaled to a sum of 1, as `average` takes them.
    """
    common = np.array(weights, dtype=np.float64)
    starts, columns, values, own = [0], [], [], []
    for place, (i, others) in enumerate(zip(peers, neighbours, strict=True)):
        averaged = sorted((i, *others))
        mine, its = averaged.index(i), shares[place] if shares is not None else None
        parts = common[averaged]
        if its is not None:
            parts = np.array([its[OWN_WEIGHT if j == i else j] for j in averaged])
        if not exact:
            parts = parts / parts.sum()
        if clips is not None:
            parts *= [clips[i].get(j, 1.0) for j in averaged]
            parts[mine] += 1 - parts.sum()
        own.append(starts[-1] + mine)
        columns += averaged
        values += parts.tolist()
        starts.append(len(columns))
    rows, members, places = (np.array(part, dtype=np.int64) for part in (starts, columns, own))
    return Mixture(rows, members, np.array(values), places)


def _worker_count(wanted: int | None, device: str, n: int) -> int:
    """Return the number of processes for n peers. Raises UserError."""
    if wanted is None:
        return min(cores(), n) if device == "cpu" else 0
    if wanted and device != "cpu":
        raise UserError(f"a {device} is worked by one process", "use 0 workers with it")
    return wanted


def _can_stack(plan: Plan) -> bool:
    """Gradients by sample, damping and tailored training are the device's own affair."""
    is_tailored = plan.tailored or plan.training.tailor
    return not (plan.privacy.enabled or is_tailored or plan.training.optimiser in DAMPED)


def _ranges(loads: npt.NDArray[Any], count: int) -> list[tuple[int, int]]:
    """Return `count` contiguous ranges of about equal load."""
    total = np.concatenate([[0], np.cumsum(loads)])
    cuts = [int(np.abs(total - total[-1] * part / count).argmin()) for part in range(count + 1)]
    return list(itertools.pairwise(cuts))
