"""A shard: an engine with a contiguous range of a plan's peers, and what it gives to other shards.

Its indices are the plan's. What leaves it is as it arrives at peers, in the wire's precision; what
comes in is held for one call only, so that a shard never holds all models of a population.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.errors import ProtocolError
from peer.learning.learner import Manifest, Scores, Vector
from peer.matching.similarity import GradientEvidence, gradient_similarity
from peer.network.wire.vectors import WIDTH, decode_vector, encode_vector, widen
from peer.plan import Plan
from peer.rounds.final_step import Step
from peer.rounds.rules import alpha_and_fade
from simulations.engine.pool import Engine
from simulations.engine.worker import Lent, Mixture

Bytes = npt.NDArray[np.uint8]
Indices = npt.NDArray[np.int64]
_NOBODY: Indices = np.empty(0, np.int64)


class Description(NamedTuple):
    """What a shard is: its peers, their numbers of training samples, the models' layout, w_0 [e],
    and whether models are trained side by side."""

    peers: range
    samples: list[int]
    manifest: Manifest
    initial: Vector
    stacked: bool


class Training(NamedTuple):
    """A round's training: norms of the models as they arrive [own], and which peers diverged, and
    whether they went back."""

    norms: npt.NDArray[np.float64]
    diverged: dict[int, bool]


class Shard:
    """One engine of a population; every method is a call from the population's `ShardedEngine`."""

    def __init__(self, plan: Plan, shard: range, options: Mapping[str, Any]) -> None:
        """Start the engine; `options` are more arguments of it. Raises UserError."""
        self._plan = plan
        self._engine = Engine(plan, shard=shard, **options)
        self._first = shard.start
        self._mixture: Mixture | None = None
        self._lent = self._before = 0

    def describe(self) -> Description:
        """Return what this shard is."""
        engine = self._engine
        return Description(
            engine.peers, engine.samples, engine.manifest, engine.initial.copy(), engine.stacked
        )

    def begin(self) -> None:
        """Begin a run, as `Engine.begin` does."""
        self._engine.begin()

    def train(self, t: int) -> Training:
        """Train all peers, by the rule for those that diverge."""
        told = self._engine.train(t, go_back=True)
        return Training(self._engine.norms, {self._first + i: own for i, own in told.items()})

    def sketch(self) -> npt.NDArray[np.float32]:
        """Return the sketches of g and h of all peers [own, 2, buckets]."""
        self._engine.sketch()
        return np.asarray(self._engine.sketches)

    def evaluate(self) -> list[Scores]:
        """Return the scores of all peers."""
        return self._engine.evaluate()

    def at_learner(self, i: int, function: Callable[..., Any], *arguments: Any) -> Any:
        """Return `function(learner, *arguments)` of the learner of peer i."""
        return self._engine.at_learner(i - self._first, function, *arguments)

    def models(self, exported: bool) -> npt.NDArray[np.float32]:
        """Return w_i^t [own, e] of all peers, or their `exported` models."""
        return np.array(self._engine.exported if exported else self._engine.models)

    def quantise(self, t: int) -> dict[int, int]:
        """Quantise the trained models; return their bytes by peer."""
        return self._engine.quantise(t)

    def personalise(self, t: int, restarted: Sequence[int]) -> None:
        """Compute the personal models after round t."""
        self._engine.personalise(t, restarted)

    def finish(self, steps: Sequence[Step]) -> None:
        """Apply final steps, as `Engine.finish` does."""
        self._engine.finish(steps)

    def trained_by(self, i: int) -> Vector:
        """Return w_i^{t-1/2} [e]."""
        return self._engine.trained_by(i - self._first)

    def losses_of(self, i: int, models: Sequence[Vector], t: int, held: bool) -> list[float]:
        """Return F_i of `models`, each [e]."""
        return self._engine.losses_of(i - self._first, models, t, held=held)

    def memory(self) -> float:
        """Return MiB in use by the shard's processes."""
        return self._engine.memory()

    # What other shards need

    def send(self, peers: Indices, start: int, stop: int) -> Bytes:
        """Return the columns `start` to `stop` of w_j^{t-1/2} of `peers`, one after another."""
        own = self._engine.trained[:, start:stop][peers - self._first]
        return self._encoded(own)

    def send_updates(self, peers: Indices) -> Bytes:
        """Return g_j of `peers`, trainable values only."""
        places, trainable = peers - self._first, self._engine.manifest.trainable
        trained, before = (
            matrix[:, :trainable][places] for matrix in (self._engine.trained, self._engine.models)
        )
        return self._encoded(trained - before)

    def losses(
        self, t: int, pairs: Indices, held: bool, lent: Sequence[Indices], *sent: Bytes
    ) -> list[float]:
        """Return F_i(w_j) of pairs [m, 2]; `lent` are the peers whose models were `sent`."""
        e = self._engine.manifest.size
        self._take(sent)
        foreign = np.concatenate([_NOBODY, *lent])
        i, j = (pairs - self._first).T
        others = (j < 0) | (j >= len(self._engine.peers))
        j[others] = len(self._engine.peers) + np.searchsorted(foreign, pairs[others, 1])
        asked = list(zip(i.tolist(), j.tolist(), strict=True))
        return self._engine.losses(t, asked, held=held, lent=Lent(len(foreign), 0, 0, e))

    def similarities(
        self, pairs: Indices, lent: Sequence[Indices], *sent: Bytes
    ) -> list[float | None]:
        """Return s_ij of pairs [m, 2] by exact evidence, None of what would be refused.

        `sent` are first the models of `lent`, every j of the pairs, and then their updates.
        """
        models = self._decoded(lent, sent[: len(lent)], self._engine.manifest.size)
        updates = self._decoded(lent, sent[len(lent) :], self._engine.manifest.trainable)
        own: dict[int, GradientEvidence] = {}
        (alpha, fade), found = alpha_and_fade(self._plan), list[float | None]()
        for i, j in pairs.tolist():
            if i not in own:
                own[i] = self._own_evidence(i)
            model, g = models[j], updates[j]
            if model is None or g is None:
                found.append(None)
                continue
            h = (model - self._engine.initial)[: len(g)]
            other = GradientEvidence(g, h)
            found.append(gradient_similarity(own[i], other, alpha, fade))
        return found

    def prepare_mix(self, mixture: Mixture, lent: Sequence[Indices]) -> None:
        """Take over how all peers average; columns are the plan's indices. `lent` are the peers
        whose models `mix` will get, by shard."""
        own = self._engine.peers
        foreign = np.concatenate([_NOBODY, *lent])
        self._lent, self._before = len(foreign), int(np.searchsorted(foreign, own.start))
        sources = np.concatenate([foreign[: self._before], own, foreign[self._before :]])
        self._mixture = mixture._replace(columns=np.searchsorted(sources, mixture.columns))

    def mix(self, start: int, stop: int, *sent: Bytes) -> None:
        """Mix the columns `start` to `stop`, of which others' were `sent`."""
        assert self._mixture is not None
        self._take(sent)
        self._engine.mix_columns(self._mixture, Lent(self._lent, self._before, start, stop))

    def close(self) -> None:
        """End the engine."""
        self._engine.close()

    def _own_evidence(self, i: int) -> GradientEvidence:
        place, trainable = i - self._first, self._engine.manifest.trainable
        w = self._engine.trained[place]
        g, h = w - self._engine.models[place], w - self._engine.initial
        return GradientEvidence(g[:trainable], h[:trainable])

    def _take(self, sent: Sequence[Bytes]) -> None:
        """Put what others sent where the engine's workers find it."""
        self._engine.lend([self._widened(part) for part in sent])

    def _decoded(
        self, lent: Sequence[Indices], sent: Sequence[Bytes], size: int
    ) -> dict[int, Vector | None]:
        """Return what each peer sent [size], None of what a receiver would refuse."""
        precision, found = self._plan.network.precision, dict[int, Vector | None]()
        for peers, part in zip(lent, sent, strict=True):
            for j, own in zip(peers.tolist(), part.reshape(len(peers), -1), strict=True):
                try:
                    found[j] = decode_vector(
                        [own.data], size, precision, self._plan.network.norm_limit
                    )
                except ProtocolError:
                    found[j] = None
        return found

    def _encoded(self, values: npt.NDArray[np.float32]) -> Bytes:
        sent = encode_vector(values.ravel(), self._plan.network.precision)
        return np.frombuffer(sent, np.uint8)

    def _widened(self, sent: Bytes) -> Vector:
        values = np.empty(sent.size // WIDTH[self._plan.network.precision], np.float32)
        widen(sent.data, self._plan.network.precision, out=values)
        return values
