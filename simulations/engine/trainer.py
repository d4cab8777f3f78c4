"""Local training, evaluation and losses of many models, by the definition of the live peer.

Orders, batches and learning rates come from `peer.learning.training.schedule`, as on a device.
Clients of a chunk take their steps side by side: those with the most steps first, so that the
clients which still have a batch are always the first few rows.
"""

from __future__ import annotations

import copy
import itertools
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple, Self

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from peer.learning.learner import UNTESTED, Scores
from peer.learning.training.schedule import batches, epoch_orders, learning_rate
from peer.learning.training.scoring import Scorer
from peer.plan import Plan
from peer.rng import Purpose, integer_seed
from simulations.engine.dual import GRAM_BYTES, DualLinear, is_cheaper
from simulations.engine.layers import Context, Stack, image_batch, loss_gradient, losses

Indices = npt.NDArray[np.int64]

PART = 200
"""Samples a forward pass when nothing is trained: bounds the memory of activations."""


@dataclass(frozen=True)
class Table:
    """Samples that peers draw on: inputs as stored [m, *shape], labels [m], and the inputs' scale.

    For a stack of images the rows are [H, W, C]: channels last, as the layers want them. `priors`
    are the personal priors [classes] by the plan's index, where it has some.
    """

    x: Tensor
    y: Tensor
    scale: float
    priors: Mapping[int, Tensor] | None = None

    def shifted(self, logits: Tensor, peers: Iterable[int]) -> Tensor:
        """Return logits [c, b, classes] with the priors of c `peers`."""
        if self.priors is None:
            return logits
        return logits + torch.stack([self.priors[peer] for peer in peers])[:, None]

    def inputs(self, rows: Tensor, stack: Stack) -> Tensor:
        """Return scaled inputs of rows [c, b], as `stack` takes them.

        Rows that are alike for all clients (expanded, of stride 0) are read and scaled once.
        """
        c, read = len(rows), rows if rows.stride(0) else rows[:1]
        x = self.x.index_select(0, read.flatten()).view(*read.shape, *self.x.shape[1:])
        if not stack.images:
            return self._scaled(x.flatten(2).to(stack.dtype)).expand(c, -1, -1)
        x = x.permute(0, 1, 4, 2, 3).expand(c, -1, -1, -1, -1)
        return self._scaled(image_batch(x, stack.dtype))

    def _scaled(self, x: Tensor) -> Tensor:
        return x if self.scale == 1 else x.mul_(self.scale)


class _Client(NamedTuple):
    """A peer's index, its rows of the table [m], and its batches as places in these rows."""

    peer: int
    rows: Indices
    batches: Sequence[Indices]


class StackTrainer:
    """Trains clients of one stack on the rows of a table, at most `chunk` of them side by side."""

    def __init__(
        self, stack: Stack, table: Table, plan: Plan, trainable: int, *, chunk: int
    ) -> None:
        self.chunk = chunk
        self._stack = stack
        self._table = table
        self._plan = plan
        self._trainable = trainable
        plain = table.x.device.type == "cpu" and not plan.training.weight_decay
        self._split = stack.split() if plain else None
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
        schedules = [
            self._schedule(peer, len(own), t) for peer, own in zip(peers, rows, strict=True)
        ]
        for places in self._chunks(schedules):
            clients = [_Client(peers[place], rows[place], schedules[place]) for place in places]
            results = models.index_select(0, torch.tensor(places, device=models.device))
            if anchors is None and self._takes_dual_form(clients):
                self._train_dual(results, clients, t)
            else:
                self._train(results, clients, t, None if anchors is None else anchors[places])
            for place, result in zip(places, results, strict=True):
                if not norm(result) <= self._plan.network.norm_limit:
                    replaced[place] = trained[place].clone()
                trained[place] = result
        return replaced

    def _schedule(self, peer: int, samples: int, t: int) -> list[Indices]:
        """Return which of its samples are in every batch of a peer's round."""
        fewest = 2 if self._stack.alike_sizes else 1
        return [
            batch
            for order in epoch_orders(self._plan, peer, t, samples)
            for batch in batches(order, self._plan.training.batch, fewest=fewest)
        ]

    def _chunks(self, schedules: Sequence[Sequence[Indices]]) -> Iterator[list[int]]:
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
            yield from balanced(group, self.chunk)

    def _train(
        self, models: Tensor, clients: Sequence[_Client], t: int, anchors: Tensor | None
    ) -> None:
        """Run the clients' schedules, the longest first.

        As on a device (`TorchLearner.fit`), momentum starts at zero every round.
        """
        training, device = self._plan.training, models.device
        lr = learning_rate(self._plan, t)
        steps = np.array([len(client.batches) for client in clients])
        velocity = torch.empty(len(models), self._trainable, device=device)
        generators = self._generators(clients, t, device)
        bound = 0
        for step in range(steps[0]):
            active = int((steps > step).sum())
            if active != bound:
                rows, speed = models[:active], velocity[:active]
                self._stack.bind(rows, speed)
                trained, bound = rows[:, : self._trainable], active
            places, sizes = _padded([own.rows[own.batches[step]] for own in clients[:active]])
            batch = torch.from_numpy(places).to(device)
            context = Context(sizes, generators[:active])
            logits = self._stack.forward(self._table.inputs(batch, self._stack), context)
            logits = self._table.shifted(logits, (own.peer for own in clients[:active]))
            labels = self._table.y[batch]
            weights = _weights(sizes, places.shape[1], device)
            self._stack.backward(
                loss_gradient(logits, labels, weights), training.momentum if step else 0.0
            )
            if training.weight_decay:
                speed.add_(trained, alpha=training.weight_decay)
            if anchors is not None:
                speed.add_(trained - anchors[:active, : self._trainable], alpha=self._plan.proximal)
            trained.add_(speed, alpha=-lr)

    def _takes_dual_form(self, clients: Sequence[_Client]) -> bool:
        samples, seen = len(clients[0].rows), sum(map(len, clients[0].batches))
        alike = all(len(client.rows) == samples for client in clients)
        return alike and self._split is not None and is_cheaper(self._split[0], samples, seen)

    def _train_dual(self, models: Tensor, clients: Sequence[_Client], t: int) -> None:
        """Do what `_train` does, with the first layer in its dual form."""
        assert self._split is not None
        shape, later = self._split
        lr, momentum = learning_rate(self._plan, t), self._plan.training.momentum
        rows = torch.from_numpy(np.stack([client.rows for client in clients]))
        inputs, labels = self._table.inputs(rows, self._stack), self._table.y[rows]
        grams = [self._gram(client.rows, x) for client, x in zip(clients, inputs, strict=True)]
        order = torch.from_numpy(np.stack([np.concatenate(own.batches) for own in clients]))
        steps = torch.split(order, [len(batch) for batch in clients[0].batches], dim=1)
        weights = math.prod(shape)
        rest = slice(weights + shape[0], self._trainable)
        parameters = models[:, :weights].view(-1, *shape), models[:, weights : rest.start]
        first = DualLinear(parameters, inputs, grams, steps, lr=lr, momentum=momentum)
        velocity = torch.empty(len(models), self._trainable)
        later.bind(models, velocity)
        trained, speed = models[:, rest], velocity[:, rest]
        generators = self._generators(clients, t, models.device)
        for step, batch in enumerate(steps):
            size = batch.shape[1]
            logits = later.forward(first.forward(step), Context([size] * len(models), generators))
            logits = self._table.shifted(logits, (own.peer for own in clients))
            gradient = loss_gradient(logits, labels.gather(1, batch), 1 / size)
            by_outputs = later.backward(gradient, momentum if step else 0.0, inputs=True)
            assert by_outputs is not None
            first.backward(by_outputs)
            trained.add_(speed, alpha=-lr)
        first.finish()

    def _gram(self, rows: Indices, inputs: Tensor) -> Tensor:
        """Return X X^T + 1 [m, m] of the table's `rows` [m], whose `inputs` are X [m, in]."""
        gram = self._grams.get(rows.tobytes())
        if gram is None:
            gram = (inputs @ inputs.T).add_(1)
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


def norm(model: Tensor) -> float:
    """Return the Euclidean norm of a model [e]; in float64 only where float32 overflows."""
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
    peers: Sequence[int] = (),
) -> list[Scores]:
    """Return the scores of each of `models` [c, e] on the same rows [m] of the table. They are
    those of `peers`, if the table has priors."""
    c = len(models)
    if not len(rows):
        return [UNTESTED] * c
    stack.bind(models)
    right, total = (torch.zeros(c, device=models.device) for _ in range(2))
    reduced = []
    for part in torch.split(torch.from_numpy(rows).to(table.y.device), PART):
        labels = table.y[part].expand(c, -1)
        logits = table.shifted(stack.forward(table.inputs(part.expand(c, -1), stack)), peers)
        reduced.append(scorer.reduce(logits.float().cpu().numpy()).copy())
        right += (logits.argmax(dim=2) == labels).sum(dim=1)
        total += losses(logits, labels).sum(dim=1)
    truth = table.y[torch.from_numpy(rows).to(table.y.device)].cpu().numpy()
    means = (total / len(rows)).tolist()
    found = map(partial(scorer.scores, truth), np.concatenate(reduced, axis=1), means)
    accuracies = (right / len(rows)).tolist()  # in float32, as stored runs have them
    return [Scores(a, s.loss, s.own, s.named) for a, s in zip(accuracies, found, strict=True)]


def mean_losses(
    stack: Stack, model: Tensor, table: Table, samples: Sequence[Indices], peers: Sequence[int] = ()
) -> list[float]:
    """Return the mean loss of one `model` [e] on each peer's `samples`, rows of the table. They are
    those of `peers`, if the table has priors.

    The peers that received the same model share its products: its weights are read once.
    """
    stack.bind(model[None])
    rows = torch.from_numpy(np.concatenate(samples)).to(table.y.device)
    found, owners = [], np.repeat(peers, [*map(len, samples)]) if table.priors else ()
    for start, part in zip(itertools.count(0, PART), torch.split(rows, PART)):
        logits = stack.forward(table.inputs(part[None], stack))[0]
        logits = table.shifted(logits[:, None], owners[start : start + PART])[:, 0]
        found.append(losses(logits, table.y[part]))
    return [float(part.mean()) for part in torch.split(torch.cat(found), [len(s) for s in samples])]


def _padded(rows: Sequence[Indices]) -> tuple[Indices, list[int]]:
    """Return the clients' batches as one array [c, longest], and their sizes."""
    sizes = [len(row) for row in rows]
    if min(sizes) == max(sizes):
        return np.stack(rows), sizes
    padded = np.zeros((len(rows), max(sizes)), dtype=np.int64)
    for place, row in zip(padded, rows, strict=True):
        place[: len(row)] = row
    return padded, sizes


def _weights(sizes: Sequence[int], longest: int, device: torch.device) -> Tensor | float:
    """Return what makes each client's sum of losses its mean: 1 / size, and 0 for padding."""
    if min(sizes) == longest:
        return 1 / longest
    size = torch.tensor(sizes, device=device)[:, None, None]
    real = torch.arange(longest, device=device)[None, :, None] < size
    return real / size
