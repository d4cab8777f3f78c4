"""A shard: an engine with a contiguous range of a plan's peers, and what it gives to other shards.

What leaves it is as it arrives at peers, in the wire's precision; what comes in is held for one
call only, so that a shard never holds all models of a population.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.errors import ProtocolError
from peer.learning.learner import Manifest, Vector
from peer.matching.panm.similarity import GradientEvidence, gradient_similarity
from peer.network.wire.vectors import WIDTH, decode_vector, encode_vector, widen
from peer.plan import Plan
from peer.rounds.rules import alpha_and_fade
from simulations.engine.job import Lent, Mixture
from simulations.engine.pool import Engine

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


class Shard(Engine):
    """One engine of a population, which the population's `ShardedEngine` calls.

    The methods that it adds to `Engine` take and return the plan's indices.
    """

    def __init__(self, plan: Plan, shard: range, options: Mapping[str, Any]) -> None:
        """Start the engine; `options` are more arguments of it. Raises UserError."""
        super().__init__(plan, shard=shard, **options)
        self._first = shard.start
        self._mixture: Mixture | None = None
        self._lent = self._before = 0

    def describe(self) -> Description:
        """Return what this shard is."""
        return Description(
            self.peers, self.samples, self.manifest, self.initial.copy(), self.stacked
        )

    def train_all(self, t: int) -> Training:
        """Train all peers, by the rule for those that diverge."""
        told = self.train(t, go_back=True)
        return Training(self.norms, {self._first + i: own for i, own in told.items()})

    def sketch_all(self) -> npt.NDArray[np.float32]:
        """Return the sketches of g and h of all peers [own, 2, buckets]."""
        self.sketch()
        return np.asarray(self.sketches)

    def copy_models(self, exported: bool) -> npt.NDArray[np.float32]:
        """Return w_i^t [own, e] of all peers, or their `exported` models."""
        return np.array(self.exported if exported else self.models)

    # What other shards need

    def send(self, peers: Indices, start: int, stop: int) -> Bytes:
        """Return the columns `start` to `stop` of w_j^{t-1/2} of `peers`, one after another."""
        own = self.trained[:, start:stop][peers - self._first]
        return self._encoded(own)

    def send_updates(self, peers: Indices) -> Bytes:
        """Return g_j of `peers`, trainable values only."""
        places, trainable = peers - self._first, self.manifest.trainable
        trained, before = (matrix[:, :trainable][places] for matrix in (self.trained, self.models))
        return self._encoded(trained - before)

    def losses_with(
        self, t: int, pairs: Indices, held: bool, lent: Sequence[Indices], *sent: Bytes
    ) -> list[float]:
        """Return F_i(w_j) of pairs [m, 2]; `lent` are the peers whose models were `sent`."""
        e = self.manifest.size
        self._take(sent)
        foreign = np.concatenate([_NOBODY, *lent])
        i, j = (pairs - self._first).T
        others = (j < 0) | (j >= len(self.peers))
        j[others] = len(self.peers) + np.searchsorted(foreign, pairs[others, 1])
        asked = list(zip(i.tolist(), j.tolist(), strict=True))
        return self.losses(t, asked, held=held, lent=Lent(len(foreign), 0, 0, e))

    def similarities(
        self, pairs: Indices, lent: Sequence[Indices], *sent: Bytes
    ) -> list[float | None]:
        """Return s_ij of pairs [m, 2] by exact evidence, None of what would be refused.

        `sent` are first the models of `lent`, every j of the pairs, and then their updates.
        """
        models = self._decoded(lent, sent[: len(lent)], self.manifest.size)
        updates = self._decoded(lent, sent[len(lent) :], self.manifest.trainable)
        own: dict[int, GradientEvidence] = {}
        (alpha, fade), found = alpha_and_fade(self.plan), list[float | None]()
        for i, j in pairs.tolist():
            if i not in own:
                own[i] = self._own_evidence(i)
            model, g = models[j], updates[j]
            if model is None or g is None:
                found.append(None)
                continue
            h = (model - self.initial)[: len(g)]
            other = GradientEvidence(g, h)
            found.append(gradient_similarity(own[i], other, alpha, fade))
        return found

    def prepare_mix(self, mixture: Mixture, lent: Sequence[Indices]) -> None:
        """Take over how all peers average; columns are the plan's indices. `lent` are the peers
        whose models `mix_with` will get, by shard."""
        own = self.peers
        foreign = np.concatenate([_NOBODY, *lent])
        self._lent, self._before = len(foreign), int(np.searchsorted(foreign, own.start))
        sources = np.concatenate([foreign[: self._before], own, foreign[self._before :]])
        self._mixture = mixture._replace(columns=np.searchsorted(sources, mixture.columns))

    def mix_with(self, start: int, stop: int, *sent: Bytes) -> None:
        """Mix the columns `start` to `stop`, of which others' were `sent`."""
        assert self._mixture is not None
        self._take(sent)
        self.mix_columns(self._mixture, Lent(self._lent, self._before, start, stop))

    def _own_evidence(self, i: int) -> GradientEvidence:
        place, trainable = i - self._first, self.manifest.trainable
        w = self.trained[place]
        g, h = w - self.models[place], w - self.initial
        return GradientEvidence(g[:trainable], h[:trainable])

    def _take(self, sent: Sequence[Bytes]) -> None:
        """Put what others sent where the engine's workers find it."""
        precision, start = self.plan.network.precision, 0
        for part in sent:
            stop = start + part.size // WIDTH[precision]
            widen(part.data, precision, out=self._arena["lent"][start:stop])
            start = stop

    def _decoded(
        self, lent: Sequence[Indices], sent: Sequence[Bytes], size: int
    ) -> dict[int, Vector | None]:
        """Return what each peer sent [size], None of what a receiver would refuse."""
        precision, found = self.plan.network.precision, dict[int, Vector | None]()
        for peers, part in zip(lent, sent, strict=True):
            for j, own in zip(peers.tolist(), part.reshape(len(peers), -1), strict=True):
                try:
                    found[j] = decode_vector(
                        [own.data],
                        size,
                        precision,
                        self.plan.network.norm_limit,
                        self.manifest.trainable,
                    )
                except ProtocolError:
                    found[j] = None
        return found

    def _encoded(self, values: npt.NDArray[np.float32]) -> Bytes:
        sent = encode_vector(values.ravel(), self.plan.network.precision)
        return np.frombuffer(sent, np.uint8)
