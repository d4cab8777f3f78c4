"""Local training, evaluation and losses of many models, by the definition of the live peer.

Orders, batches and learning rates come from `peer.learning.training.schedule`, as on a device.
Clients of a chunk take their steps side by side: those with the most steps first, so that the
clients which still have a batch are always the first few rows.
"""

from __future__ import annotations

import copy
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from peer.base.norms import STATISTICS
from peer.base.rng import Purpose, integer_seed
from peer.data.dataset.partition import Ties
from peer.learning.blend.progress import Progress
from peer.learning.ending.alone import with_momentum
from peer.learning.ending.network import Network
from peer.learning.ending.training import Training
from peer.learning.learner import UNTESTED, Scores
from peer.learning.training.optimisation import Sgd, optimiser_for
from peer.learning.training.schedule import batches, epoch_orders, learning_rate
from peer.learning.training.scoring import Scorer
from peer.plan import Plan
from simulations.engine.dual import GRAM_BYTES, DualLinear, is_cheaper
from simulations.engine.layers import Context, image_batch
from simulations.engine.objective import Objective, losses
from simulations.engine.products import linear
from simulations.engine.stack import Stack

Indices = npt.NDArray[np.int64]

DUAL_CHUNKS = 4
"""Chunks that work side by side in the dual form, whose steps touch no large weights."""
PART = 200
"""Samples a forward pass when nothing is trained: bounds the memory of activations."""
IMAGES = 400
"""The same for images, of all models of a pass together: they must stay in the cache."""


@dataclass(frozen=True)
class Table:
    """Samples that peers draw on: inputs as stored [m, *shape], labels [m], and the inputs' scale.

    `objective_of` takes peers by the plan's index, `ties_of` one of them and its rows.
    """

    x: Tensor
    y: Tensor
    scale: float
    objective_of: Callable[[Sequence[int] | Indices], Objective]
    ties_of: Callable[[int, Indices], Ties]

    def inputs(self, rows: Tensor, stack: Stack) -> Tensor:
        """Return scaled inputs of rows [c, b], as `stack` takes them.

        Rows that are alike for all clients (expanded, of stride 0) are read and scaled once.
        """
        c, read = len(rows), rows if rows.stride(0) else rows[:1]
        x = self.x.index_select(0, read.flatten()).view(*read.shape, *self.x.shape[1:])
        if not stack.images:
            return self._scaled(x.flatten(2).to(stack.dtype)).expand(c, -1, -1)
        if not stack.shares_images:
            x = x.expand(c, -1, -1, -1, -1)
        return self._scaled(image_batch(x, stack.dtype))

    def _scaled(self, x: Tensor) -> Tensor:
        return x if self.scale == 1 else x.mul_(self.scale)


class _Client(NamedTuple):
    """A peer's index, its rows of the table [m], and its batches as places in these rows."""

    peer: int
    rows: Indices
    batches: Sequence[Indices]


@dataclass
class _Active:
    """The trainable values [c, trainable] of the clients that still have a batch."""

    trained: Tensor
    velocity: Tensor


class StackTrainer:
    """Trains clients of one stack on the rows of a table, at most `chunk` of them side by side."""

    def __init__(
        self, stack: Stack, table: Table, plan: Plan, trainable: int, *, chunk: int
    ) -> None:
        self.chunk = chunk
        self._stack = stack
        self._table = table
        self._plan = plan
        self.trainable = trainable
        trainings = (plan.training, plan.founding.training)  # models alone follow the second
        plain = all(own.optimiser == "sgd" and not own.weight_decay for own in trainings)
        self._split = stack.split() if plain and table.x.is_cpu else None
        self._grams: dict[bytes, Tensor] = {}
        self._room = GRAM_BYTES

    def following(self, plan: Plan) -> Self:
        """Return a trainer of the same stack and Gram matrices, by another plan's schedule."""
        other = copy.copy(self)
        other._plan, other._room = plan, 0
        return other

    def fit(
        self,
        models: Tensor,
        trained: Tensor,
        peers: Sequence[int],
        rows: Sequence[Indices],
        t: int,
        *,
        anchors: Tensor | None = None,
    ) -> dict[int, Tensor]:
        """Train `models` [c, e] of `peers`, E local epochs of round t on their `rows`, into
        `trained` [c, e]. The plan's proximal term pulls them towards `anchors` [c, e], if given.

        Returns, by place, what was in those rows of `trained` before that are not finite now, or of
        a norm above network.norm_limit.
        """
        replaced: dict[int, Tensor] = {}
        schedules = [self._schedule(peer, own, t) for peer, own in zip(peers, rows, strict=True)]
        everyone = [*map(_Client, peers, rows, schedules)]
        is_dual = anchors is None and bool(everyone) and self._takes_dual_form(everyone)
        for places in self._chunks(schedules, self.chunk * (DUAL_CHUNKS if is_dual else 1)):
            clients = [everyone[place] for place in places]
            results = models.index_select(0, torch.tensor(places, device=models.device))
            if anchors is None and self._takes_dual_form(clients):
                self._train_dual(results, clients, t)
            else:
                self._train(results, clients, t, None if anchors is None else anchors[places])
            for place, result in zip(places, results, strict=True):
                if not norm(result, self.trainable) <= self._plan.network.norm_limit:
                    replaced[place] = trained[place].clone()
                trained[place] = result
        return replaced

    def _schedule(self, peer: int, rows: Indices, t: int) -> list[Indices]:
        """Return which of its samples are in every batch of a peer's round."""
        fewest = 2 if self._stack.alike_sizes else 1
        ties = self._table.ties_of(peer, rows)
        return [
            batch
            for order in epoch_orders(self._plan, peer, t, len(rows), ties)
            for batch in batches(order, self._plan.training.batch, fewest=fewest)
        ]

    def _chunks(self, schedules: Sequence[Sequence[Indices]], chunk: int) -> Iterator[list[int]]:
        """Yield the places of the clients that work side by side, those of most steps first.

        Clients of one schedule stay in order.
        """
        sizes = [tuple(map(len, schedule)) for schedule in schedules]
        order = sorted(range(len(sizes)), key=lambda i: (-len(sizes[i]), sizes[i]))
        groups = [order]
        if self._stack.alike_sizes:
            cuts = [i for i in range(1, len(order)) if sizes[order[i]] != sizes[order[i - 1]]]
            groups = [part.tolist() for part in np.split(np.array(order, dtype=np.int64), cuts)]
        for group in groups:
            yield from balanced(group, chunk)

    def _train(
        self, models: Tensor, clients: Sequence[_Client], t: int, anchors: Tensor | None
    ) -> None:
        """Run the clients' schedules, the longest first.

        As on a device (`TorchLearner.fit`), the optimiser starts anew every round.
        """
        training, device = self._plan.training, models.device
        places, sizes = _padded(clients)
        rows = torch.from_numpy(places).to(device)
        labels, shares = self._table.y[rows], _shares(sizes, places.shape[2], device)
        trained = models[:, : self.trainable]
        active = _Active(trained, torch.empty(trained.shape, device=device))
        optimiser = optimiser_for(active, self._plan, learning_rate(self._plan, t))
        objective = self._table.objective_of([own.peer for own in clients])
        generators, bound = self._generators(clients, t, device), 0
        for step, own_sizes in enumerate(sizes.tolist()):
            c, b = len(own_sizes) - own_sizes.count(0), max(own_sizes)
            if c != bound:
                active.trained, active.velocity = active.trained[:c], active.velocity[:c]
                anchors = None if anchors is None else anchors[:c, : self.trainable]
                objective, bound = objective[:c], c
                optimiser.keep(c)
                self._stack.bind(models[:c], active.velocity)
            inputs = self._table.inputs(rows[step, :c, :b], self._stack)
            outputs = self._stack.forward(inputs, Context(own_sizes[:c], generators[:c]))
            gradient = objective.gradient(outputs, labels[step, :c, :b], shares[step, :c, :b])
            # In place of `optimiser.prepare`, the backward pass scales or overwrites the velocity.
            if isinstance(optimiser, Sgd):
                self._stack.backward(gradient, training.momentum if step else 0.0)
                optimiser.step(anchors, objective.damping)
            else:
                self._stack.backward(gradient, 0.0)
                optimiser.step(anchors)

    def _takes_dual_form(self, clients: Sequence[_Client]) -> bool:
        samples, seen = len(clients[0].rows), sum(map(len, clients[0].batches))
        alike = all(len(client.rows) == samples for client in clients)
        alike = alike and self._table.objective_of([clients[0].peer]).damping is None
        return alike and self._split is not None and is_cheaper(self._split[0], samples, seen)

    def _train_dual(self, models: Tensor, clients: Sequence[_Client], t: int) -> None:
        """Do what `_train` does, with the first layer in its dual form."""
        assert self._split is not None
        shape, later = self._split
        lr, momentum = learning_rate(self._plan, t), self._plan.training.momentum
        rows = torch.from_numpy(np.stack([client.rows for client in clients]))
        labels, grams = self._table.y[rows], [self._gram(client.rows) for client in clients]
        order = torch.from_numpy(np.stack([np.concatenate(own.batches) for own in clients]))
        steps = torch.split(order, [len(batch) for batch in clients[0].batches], dim=1)
        weights = math.prod(shape)
        rest = slice(weights + shape[0], self.trainable)
        parameters = models[:, :weights].view(-1, *shape), models[:, weights : rest.start]
        first = DualLinear(
            parameters,
            lambda i: self._inputs(clients[i].rows),
            grams,
            steps,
            lr=lr,
            momentum=momentum,
        )
        velocity = torch.empty(len(models), self.trainable)
        later.bind(models, velocity)
        trained, speed = models[:, rest], velocity[:, rest]
        generators = self._generators(clients, t, models.device)
        objective = self._table.objective_of([own.peer for own in clients])
        for step, batch in enumerate(steps):
            size = batch.shape[1]
            outputs = later.forward(first.forward(step), Context([size] * len(models), generators))
            gradient = objective.gradient(outputs, labels.gather(1, batch), 1 / size)
            by_outputs = later.backward(gradient, momentum if step else 0.0, inputs=True)
            assert by_outputs is not None
            first.backward(by_outputs)
            trained.add_(speed, alpha=-lr)
        first.finish()

    def _inputs(self, rows: Indices) -> Tensor:
        return self._table.inputs(torch.from_numpy(rows)[None], self._stack)

    def _gram(self, rows: Indices) -> Tensor:
        """Return X X^T + 1 [m, m] of the table's `rows` [m]."""
        gram = self._grams.get(rows.tobytes())
        if gram is None:
            inputs = self._inputs(rows)
            gram = linear(inputs, inputs)[0].add_(1)
            if gram.nbytes <= self._room:
                self._grams[rows.tobytes()] = gram
                self._room -= gram.nbytes
        return gram

    def _generators(
        self, clients: Sequence[_Client], t: int, device: torch.device
    ) -> list[torch.Generator]:
        """Return each client's generator of round t; none for a model without dropout."""
        if not self._stack.draws:
            return []
        seeds = (integer_seed(self._plan.seed, Purpose.DROPOUT, index=c.peer, t=t) for c in clients)
        return [torch.Generator(device).manual_seed(seed) for seed in seeds]


def train_alone(
    trainer: StackTrainer,
    initial: Tensor,
    progress: Mapping[int, Progress],
    rows: Mapping[int, Indices],
    *,
    track: str,
    t: int,
    like: Plan,
) -> None:
    """Bring the networks of a `track`, which peers train alone beside the rounds, up to round t.

    `BlendStage` does this one by one. `progress` and `rows` are by the plan's index;
    `initial` is w_0 [e]. They get the outer momentum of the plan that they are trained `like`.
    """
    behind: dict[int, list[int]] = defaultdict(list)
    for index, own in progress.items():
        behind[own.trainings[track].rounds if track in own.trainings else 0].append(index)
    for done in range(min(behind, default=t), t):
        behind[done + 1] += behind[done]
        for peers in balanced(behind[done], trainer.chunk):
            models = _stacked([progress[index].trainings.get(track) for index in peers], initial)
            trained = models.clone()  # what diverges stays as it was
            diverged = trainer.fit(models, trained, peers, [rows[i] for i in peers], done + 1)
            for place, index in enumerate(peers):
                trainings = progress[index].trainings
                if track not in trainings:
                    trainings[track] = Training(Network(initial.cpu().numpy().copy(), {}))
                training = trainings[track]
                vector = diverged.get(place, trained[place]).cpu().numpy()
                network = Network(vector, {})
                if place not in diverged:
                    network = with_momentum(
                        training.network, vector, done + 1, like, trainer.trainable
                    )
                training.go_on(network, longest=0)


def _stacked(trainings: Sequence[Training | None], initial: Tensor) -> Tensor:
    w_0 = initial.cpu().numpy()
    vectors = np.stack([w_0 if own is None else own.network.vector for own in trainings])
    return torch.from_numpy(vectors).to(initial.device)


def norm(model: Tensor, trainable: int) -> float:
    """Return what `peer.base.norms.model_norm` does of a model [e], on the model's device."""
    return math.hypot(_length(model[:trainable]), _length(model[trainable:]) / STATISTICS)


def _length(model: Tensor) -> float:
    """Return the Euclidean norm of some values [n]; in float64 only where float32 overflows."""
    found = float(torch.linalg.vector_norm(model))
    if math.isinf(found):
        return float(torch.linalg.vector_norm(model, dtype=torch.float64))
    return found


def balanced(members: Sequence[int], chunk: int) -> Iterator[list[int]]:
    """Yield `members` in parts of at most `chunk`, as equal as can be.

    A single client left over would take other kernels, and other roundings.
    """
    count = -(-len(members) // chunk)
    for place in range(count):
        yield list(members[place * len(members) // count : (place + 1) * len(members) // count])


def evaluate(
    stack: Stack,
    models: Tensor,
    table: Table,
    rows: Indices,
    scorer: Scorer,
    *,
    peers: Sequence[int],
) -> list[Scores]:
    """Return the scores of the `models` [c, e] of c `peers` on the same rows [m] of the table."""
    c = len(models)
    if not len(rows):
        return [UNTESTED] * c
    stack.bind(models)
    objective, tested = table.objective_of(peers), torch.from_numpy(rows).to(table.y.device)
    total = torch.zeros(c, device=models.device)
    reduced = []
    for part in _parts(tested, stack, c):
        labels = table.y[part].expand(c, -1)
        outputs = objective.shifted(stack.forward(table.inputs(part.expand(c, -1), stack)))
        reduced.append(scorer.reduce(outputs.float().cpu().numpy()).copy())
        total += losses(outputs, labels).sum(dim=1)
    truth, means = table.y[tested].cpu().numpy(), (total / len(rows)).tolist()
    return [*map(partial(scorer.scores, truth), np.concatenate(reduced, axis=1), means)]


def mean_losses(
    stack: Stack, models: Tensor, table: Table, samples: Sequence[Indices], peers: Sequence[int]
) -> list[float]:
    """Return the mean loss of each of the `models` [c, e] on the `samples` of each of `peers`.

    The samples are rows of the table. The result [c * peers] has the first model's losses first,
    and infinity for one that is not finite, as on a device.
    """
    c = len(models)
    stack.bind(models)
    sizes = [len(own) for own in samples]
    rows = torch.from_numpy(np.concatenate(samples)).to(table.y.device)
    batches = (table.inputs(part.expand(c, -1), stack) for part in _parts(rows, stack, c))
    outputs = torch.cat([*map(stack.forward, batches)], dim=1)
    # Each sample as a client of its own, with the objective of its peer.
    objective, labels = table.objective_of(np.repeat(peers, sizes)), table.y[rows][:, None]
    each = losses(objective.shifted(outputs.transpose(0, 1)), labels.expand(-1, c))
    if (weights := objective.weights_of(labels)) is None:
        means = [part.mean(dim=0) for part in torch.split(each, sizes)]
    else:
        pairs = zip(torch.split(each * weights, sizes), torch.split(weights, sizes), strict=True)
        means = [part.sum(dim=0) / weight.sum() for part, weight in pairs]
    by_model = torch.stack(means, dim=1).flatten().tolist()
    return [mean if math.isfinite(mean) else math.inf for mean in by_model]


def _parts(rows: Tensor, stack: Stack, c: int) -> Sequence[Tensor]:
    """Return the `rows` [m] in parts that c models take in one forward pass."""
    size = min(PART, max(1, IMAGES // c)) if stack.images else PART
    return torch.split(rows, size)


def _padded(clients: Sequence[_Client]) -> tuple[Indices, Indices]:
    """Return the table's rows [steps, c, b] of the clients' batches, and their sizes [steps, c].

    Padding repeats a sample of the client: another's might overflow in its model.
    """
    sizes = np.zeros((len(clients), len(clients[0].batches)), dtype=np.int64)
    for own, client in zip(sizes, clients, strict=True):
        own[: len(client.batches)] = [*map(len, client.batches)]
    real = np.arange(sizes.max()) < sizes[..., None]
    places = np.empty(real.shape, dtype=np.int64)
    places[:] = np.array([client.rows[0] for client in clients])[:, None, None]
    places[real] = np.concatenate([own.rows[np.concatenate(own.batches)] for own in clients])
    return np.ascontiguousarray(places.swapaxes(0, 1)), sizes.T


def _shares(sizes: Indices, longest: int, device: torch.device) -> Tensor:
    """Return [steps, c, longest, 1], what makes a sum of losses its mean: 1 / size, 0 for
    padding."""
    size = sizes[..., None]
    shares = (np.arange(longest) < size) / np.maximum(size, 1)
    return torch.from_numpy(shares.astype(np.float32)[..., None]).to(device)
