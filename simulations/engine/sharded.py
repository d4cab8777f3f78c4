"""One population on several shards: an engine whose peers are in other processes or on other nodes.

It has the methods of `Engine` that a population of peers among themselves uses. Models go from
shard to shard, in parts of at most `LENT` values; only sketches, choices, losses and scores come
here, and the few models that one matcher weighs. So no process ever holds the models of all peers.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

import numpy as np
import numpy.typing as npt

from peer.errors import UserError
from peer.learning.learner import Scores, Vector
from peer.network.wire.vectors import WIDTH
from peer.plan import Plan
from simulations.engine.pool import LENT, Commands, mixture_of
from simulations.engine.shard import Description, Indices

WINDOW = 2
"""Parts of models under way to every shard at a time."""
_LEAST_WIDTH = 64
"""Columns of a part at least, however many models are lent."""

Pair = tuple[int, int]


class Part(NamedTuple):
    """What a shard does at a time: the `places` of its pairs, and by shard the peers whose models
    are lent to it."""

    shard: int
    places: Indices
    lent: list[Indices]


class Calls(Protocol):
    """The shards, wherever they are. What `submit` returns stands for a result: `results` waits for
    it, and other calls take it as an argument. A shard does its calls in the order submitted."""

    count: int

    def submit(self, shard: int, name: str, *arguments: Any) -> Any:
        """Call a method of a `Shard`."""
        ...

    def results(self, submitted: Sequence[Any]) -> list[Any]:
        """Return what the calls return. Raises UserError, or FederationError if a shard is lost."""
        ...

    def close(self) -> None:
        """End the shards."""
        ...


class ShardedEngine(Commands):
    """The shards as one engine; see `Engine` for what its methods and attributes are.

    `moved`: bytes of models that went from shard to shard so far. `needed`: those that no way of
    computing avoids, every model once a round to each shard that compares or mixes it.
    """

    def __init__(self, plan: Plan, calls: Calls, *, exact: bool) -> None:
        """Ask the shards what they are. Raises UserError for a plan that shards do not run."""
        check(plan)
        self.plan, self.exact = plan, exact
        self._calls = calls
        described: list[Description] = self._everyone("describe")
        first = described[0]
        self.manifest, self.initial, self.stacked = first.manifest, first.initial, first.stacked
        self.samples = [samples for own in described for samples in own.samples]
        self._ranges = [own.peers for own in described]
        self._owner = np.repeat(np.arange(calls.count), [len(own) for own in self._ranges])
        self.norms = np.zeros(plan.n)
        self.sketches = np.zeros((plan.n, 2, 0), np.float32)
        self.moved, self.needed = 0, 0
        self._crossed: set[tuple[int, int]] = set()

    @property
    def models(self) -> npt.NDArray[np.float32]:
        """w_i^t [n, e]: all of them, here."""
        return np.concatenate(self._everyone("copy_models", False))

    @property
    def exported(self) -> npt.NDArray[np.float32]:
        """The models [n, e] that peers evaluate and export: all of them, here."""
        return np.concatenate(self._everyone("copy_models", True))

    def train(self, t: int, *, go_back: bool) -> dict[int, bool]:
        """Train all peers; see `Engine.train`."""
        assert go_back, "shards follow the rule for trainings that diverge by themselves"
        self._crossed.clear()
        found = self._everyone("train_all", t)
        self.norms = np.concatenate([own.norms for own in found])
        return {i: went_back for own in found for i, went_back in own.diverged.items()}

    def trained_by(self, i: int) -> Vector:
        """Return w_i^{t-1/2} [e] of one peer."""
        model: Vector = self._of_peer("trained_by", i)
        self.moved += model.nbytes
        return model

    def losses_of(
        self, i: int, models: Sequence[Vector], t: int, *, held: bool = False
    ) -> list[float]:
        """Return F_i of `models`, each [e]; see `Engine.losses_of`."""
        self.moved += sum(model.nbytes for model in models)
        losses: list[float] = self._of_peer("losses_of", i, models, t, held)
        return losses

    def sketch(self) -> None:
        """Sketch every g_i and h_i of the last training."""
        self.sketches = np.concatenate(self._everyone("sketch_all"))

    def evaluate(self) -> list[Scores]:
        """Return every peer's scores of w_i^t on its own test set."""
        return [scores for own in self._everyone("evaluate") for scores in own]

    def losses(self, t: int, pairs: Sequence[Pair], *, held: bool = False) -> list[float]:
        """Return F_i(w_j^{t-1/2}) of every pair; see `Engine.losses`."""

        def submit(shard: int, asked: Indices, lent: list[Indices]) -> Any:
            sent = self._sent(shard, lent, 0, self.manifest.size)
            return self._calls.submit(shard, "losses_with", t, asked, held, lent, *sent)

        return self._of_pairs(pairs, submit, own=False)

    def similarities(self, pairs: Sequence[Pair]) -> list[float | None]:
        """Return s_ij of every pair (i, j) by exact evidence, None where it would be refused."""

        def submit(shard: int, asked: Indices, lent: list[Indices]) -> Any:
            sent = self._sent(shard, lent, 0, self.manifest.size) + self._updates(shard, lent)
            return self._calls.submit(shard, "similarities", asked, lent, *sent)

        return self._of_pairs(pairs, submit, own=True)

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
        """Average every peer with its neighbours; see `Engine.mix`. Models cross by columns."""
        assert clips is None, "shards do not clip"
        lent = []
        for shard, own in enumerate(self._ranges):
            part = slice(own.start, own.stop)
            rows = tuple(i - own.start for i in restarted if i in own)
            mixture = mixture_of(
                own,
                neighbours[part],
                weights,
                shares=None if shares is None else shares[part],
                exact=self.exact,
            )._replace(momentum=momentum, restarted=rows)
            lent.append(self._by_owner(np.unique(mixture.columns), but=shard))
            self._calls.submit(shard, "prepare_mix", mixture, lent[-1])
        e, most = self.manifest.size, max(sum(map(len, own)) for own in lent)
        width = max(_LEAST_WIDTH, LENT // most) if most else e
        under_way: deque[list[Any]] = deque()
        for start in range(0, e, width):
            stop = min(start + width, e)
            # All that is sent comes before what waits for it: a shard does one thing at a time.
            sent = [self._sent(shard, own, start, stop) for shard, own in enumerate(lent)]
            calls = [
                self._calls.submit(shard, "mix_with", start, stop, *own)
                for shard, own in enumerate(sent)
            ]
            under_way.append(calls)
            if len(under_way) == WINDOW:
                self._calls.results(under_way.popleft())
        for calls in under_way:
            self._calls.results(calls)

    def synchronize(self) -> None:
        """Nothing is under way when a call returns."""

    def close(self) -> None:
        """End the shards."""
        self._calls.close()

    def _of_peer(self, name: str, i: int, *arguments: Any) -> Any:
        shard = int(self._owner[i])
        call = self._calls.submit(shard, name, i - self._ranges[shard].start, *arguments)
        return self._calls.results([call])[0]

    def _everyone(self, name: str, *arguments: Any) -> list[Any]:
        shards = range(self._calls.count)
        return self._calls.results(
            [self._calls.submit(shard, name, *arguments) for shard in shards]
        )

    def _by_owner(self, peers: Indices, *, but: int | None = None) -> list[Indices]:
        """Return sorted peers by the shard that has them, those of shard `but` left out."""
        owners = self._owner[peers]
        return [peers[owners == shard] for shard in np.unique(owners) if shard != but]

    def _sent(self, shard: int, lent: Sequence[Indices], start: int, stop: int) -> list[Any]:
        """Have the columns of the models of `lent` sent to a shard."""
        self._count(shard, lent, stop - start)
        return [
            self._calls.submit(int(self._owner[peers[0]]), "send", peers, start, stop)
            for peers in lent
        ]

    def _updates(self, shard: int, lent: Sequence[Indices]) -> list[Any]:
        self._count(shard, lent, self.manifest.trainable)
        return [
            self._calls.submit(int(self._owner[peers[0]]), "send_updates", peers) for peers in lent
        ]

    def _count(self, shard: int, lent: Sequence[Indices], width: int) -> None:
        """Add what crosses to `moved`, and what crosses for the first time in a round to `needed`.

        Models that cross by columns count as needed with their first columns.
        """
        item = WIDTH[self.plan.network.precision]
        crossing = {(shard, j) for peers in lent for j in peers.tolist() if self._owner[j] != shard}
        self.moved += len(crossing) * width * item
        self.needed += len(crossing - self._crossed) * self.manifest.size * item
        self._crossed |= crossing

    def _of_pairs(
        self, pairs: Sequence[Pair], submit: Callable[[int, Indices, list[Indices]], Any], own: bool
    ) -> list[Any]:
        """Return a value for every pair. Each shard works on one part of its pairs at a time, which
        `submit` gives it. `own`: a shard's own models are lent to it, too."""
        asked = np.array(pairs, dtype=np.int64).reshape(-1, 2)
        found: dict[int, Any] = {}
        by_shard = [self._parts(asked, shard, own=own) for shard in range(self._calls.count)]
        for turn in itertools.zip_longest(*by_shard):
            parts = [part for part in turn if part is not None]
            calls = [submit(shard, asked[places], lent) for shard, places, lent in parts]
            for part, values in zip(parts, self._calls.results(calls), strict=True):
                found.update(zip(part.places.tolist(), values, strict=True))
        return [found[place] for place in range(len(asked))]

    def _parts(self, pairs: Indices, shard: int, *, own: bool) -> Iterator[Part]:
        """Yield the parts of a shard's pairs: as many models are lent for each as there is room."""
        room = max(1, LENT // self.manifest.size)
        places = np.flatnonzero(self._owner[pairs[:, 0]] == shard)
        j = pairs[places, 1]
        is_lent = np.full(len(j), True) if own else self._owner[j] != shard
        if not is_lent.all():
            yield Part(shard, places[~is_lent], [])
        foreign = np.unique(j[is_lent])
        for cut in range(0, len(foreign), room):
            part = foreign[cut : cut + room]
            yield Part(shard, places[is_lent & np.isin(j, part)], self._by_owner(part))


def check(plan: Plan) -> None:
    """Raise UserError for a plan that shards do not run."""
    if plan.traits.is_central:
        raise UserError(
            f"{plan.method} has a coordinator, which holds the models of all peers",
            "several nodes share a population of peers among themselves",
        )
    if plan.by_sums:
        raise UserError('several nodes share no population with share = "sums"', "run it on one")
    if plan.defence.is_robust:
        raise UserError(
            "several nodes share a population without a defence, or with the gate alone",
            "leave out defence.rule and defence.clip",
        )
