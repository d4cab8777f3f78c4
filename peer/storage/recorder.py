"""The recorder of one peer: its rows, its checkpoints, its final model."""

from __future__ import annotations

import logging
import shutil
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from peer.base.recipe import TRAINING
from peer.data.dataset.card import ModelCard, card_text, read_card
from peer.data.dataset.schema import Schema
from peer.learning.idle import tensors_for_file
from peer.learning.learner import AppLearner, Learner, Manifest, Scores, Vector, columns_of
from peer.learning.training.budget import Budget, SharedBudget
from peer.learning.trial import APP_HINT, SCALE_HINT
from peer.metrics.difference import Overall
from peer.metrics.headline import ACCURACY, headline_of
from peer.metrics.learning import Learning
from peer.metrics.rows import (
    MetricRow,
    Seconds,
    TopologyRow,
    TrueClusters,
    is_untrained,
    precision_and_recall,
)
from peer.network.wire.counters import Counters
from peer.network.wire.fields import Status
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER
from peer.storage.checkpoint import Checkpoint, PeerState
from peer.storage.generations import keep_for_rollback
from peer.storage.journal import Journal
from peer.storage.last_training import keep_training, training_after
from peer.storage.run_directory import MODELS, SUMMARY
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.runs.writer import KEPT_ROUNDS, RunWriter
from peer.storage.sparing import Sparing
from peer.storage.state import MODEL_CARD, StateDirectory
from peer.system.files import remove

log = logging.getLogger(__name__)

OnRound = Callable[[Plan, MetricRow], None]

_LASTING = 3
"""[choice] Training that diverges in so many rounds in a row is not expected to recover."""
_HINT_EVERY = 20
"""[choice] Rounds after which the remedy is named again, so that the end of a log has it."""


class Probing(Protocol):
    """What adds the probes of a user's module: see `peer.runtime.module.probes`."""

    def with_probes(self, checkpoint: Checkpoint, *, is_usable: bool) -> Checkpoint: ...


@dataclass
class Stopwatch:
    """Seconds that the parts of a round take."""

    started: float = field(default_factory=time.monotonic)
    laps: dict[str, float] = field(default_factory=dict)

    def lap(self, part: str) -> None:
        """Book the time since the last lap under `part`."""
        self.laps[part] = time.monotonic() - self.started - sum(self.laps.values())

    def seconds(self) -> Seconds:
        """Return the laps and the whole round."""
        return Seconds(**self.laps, round=time.monotonic() - self.started)


class Recorder:
    """Writes the run directory and the checkpoints of the peer of an index, in its state.

    `budget` is the epsilon of a plan with privacy; `schema` what inputs and classes mean.
    `next_card` replaces the state's card as soon as no usable model of that one is left.
    """

    def __init__(
        self,
        *,
        plan: Plan,
        index: int,
        manifest: Manifest,
        state: StateDirectory,
        counters: Counters,
        budget: Budget | SharedBudget | None,
        on_round: OnRound | None,
        schema: Schema | None = None,
        probing: Probing | None = None,
        next_card: ModelCard | None = None,
    ) -> None:
        self.plan = plan
        self.index = index
        self.clusters = TrueClusters(map(plan.cluster_of, range(plan.places)))
        self._manifest = manifest
        self._state = state
        self._counters = counters
        self._budget = budget
        self._on_round = on_round
        self._schema = schema
        self._probing = probing
        self._next_card = next_card
        self._writer = RunWriter(state.path, plan)
        kept = None if plan.until is None else 2 * KEPT_ROUNDS
        self.journal = Journal(impersonal=plan.hides_scores, kept=kept)
        self._had_finished = False
        self._saved_round = 0  # that of the checkpoint which this peer goes on from
        self._before: Mapping[str, int] = {}
        self.last: tuple[MetricRow, TopologyRow] | None = None
        """The rows of the last round since this peer started."""
        self.precision: float | None = None
        """That of the last round's row."""
        self.diverged = 0
        """In how many rounds so far training diverged, those before a restart included."""
        self._untrained: bool | None = None
        self._hinted = False
        self._diverged_in_a_row = 0
        self._next_remedy = 0  # the first round that may name the remedy for lasting divergence
        self._rounds_run: deque[int] = deque(maxlen=plan.rounds + 1)
        self._sparing = Sparing(plan)
        self._started = time.monotonic()

    @property
    def untrained(self) -> bool:
        """Whether every training so far diverged, and none was made up for."""
        return bool(self._untrained)

    @property
    def missed_rounds(self) -> int:
        """How many of the last T rounds it has not run. Where the rounds go on, those before its
        first one do not count."""
        if not (run := self._rounds_run):
            return 0
        first = max(run[-1] - self.plan.rounds + 1, 1 if self.plan.until is None else run[0])
        return len(set(range(first, run[-1] + 1)).difference(run))

    def rename(self, devices: tuple[str, ...]) -> None:
        """Store the devices' names with the plan, if they have changed."""
        if devices != self.plan.devices:
            self._writer.rename(devices)
            self.plan = self._writer.plan

    def _count(self, row: MetricRow) -> None:
        self._rounds_run.append(row.t)
        self.diverged += row.diverged
        if row.notes.get("took_part", True):
            self._diverged_in_a_row = self._diverged_in_a_row + 1 if row.diverged else 0
            failed = is_untrained([(row.diverged, row.notes)])
            self._untrained = failed and self._untrained is not False

    def status(self, t: int, scores: Scores | None, *, published: int | None = None) -> Status:
        """Return the status after round t. It has no scores where the samples are private."""
        headline = headline_of(self.plan)
        shown = None if self.plan.hides_scores else scores
        row = MetricRow(t=t, index=self.index, **columns_of(shown))
        accuracy = ACCURACY.of(row)
        return Status(
            published=t if published is None else published,
            finished=t,
            done=t >= self.plan.last,
            # A custom task may call any number its accuracy.
            accuracy=accuracy if accuracy is not None and 0 <= accuracy <= 1 else None,
            precision=self.precision,
            score=None if headline.is_accuracy else headline.of(row),
        )

    def warn_of_divergence(self, t: int, what: str) -> None:
        """Log that training diverged in round t, and `what` was done. The first time has a hint,
        and so has lasting divergence in a plan that goes on."""
        log.warning("training diverged in round %d; %s", t, what)
        goes_on = self.plan.until is not None and t < self.plan.last
        if goes_on and self._diverged_in_a_row + 1 >= _LASTING:
            self._name_remedy(t)
        elif not self._hinted:
            self._hinted = True
            log.warning("hint: %s", APP_HINT if self.plan.model == FLOWER else SCALE_HINT)

    def _name_remedy(self, t: int) -> None:
        if t < self._next_remedy:
            return
        self._next_remedy = t + _HINT_EVERY
        log.warning(
            "hint: training keeps diverging, and the model may stay ruined after the cause is "
            "gone. Mend the cause, such as a large training.lr or unscaled inputs; if it goes "
            "on, the operator can %s, which learns a new model",
            "run bootstrap change" if self.plan.devices else "start again with fresh states",
        )

    def resume(self, checkpoint: Checkpoint) -> None:
        """Go on where a checkpoint ended."""
        self._before, self._saved_round = checkpoint.counters, checkpoint.t
        rows = {row.t: row for row in read_metrics(self._state.path) if row.t <= checkpoint.t}
        for choice in read_topology(self._state.path):
            if (metric := rows.get(choice.t)) is not None:
                self.journal.add(metric.for_others(self.plan), choice)
        for row in rows.values():
            self._count(row)
        summary = self._state.path / SUMMARY
        if checkpoint.t >= self.plan.last:
            self._had_finished = summary.exists()
            self._state.keep_usable(None)
        elif checkpoint.t >= self.plan.rounds and summary.exists():  # its rounds were raised since
            self._state.keep_usable(checkpoint)
            remove(summary)
        # A crash may have come just after a renewal.
        keep_for_rollback(self._state.path, has_finished=checkpoint.t >= self.plan.last)
        last = rows.get(checkpoint.t)
        self.precision = None if last is None else last.precision

    def _byte_counts(self) -> dict[str, int]:
        """Return cumulative bytes, those before the last restart included."""
        now = self._counters.totals()
        return {name: count + self._before.get(name, 0) for name, count in now.items()}

    def keep_spent(self) -> None:
        """Write what the last training has spent of epsilon, where the plan counts it."""
        if isinstance(self._budget, Budget):  # a shared one stores each payment itself
            self._state.keep_spent(self._budget.spent)

    def keep_training(self, app: AppLearner) -> None:
        """Write what the last training has changed in an app's state, before its model leaves."""
        if settled := app.settle_training():
            keep_training(self._state.path, self.plan.digest, self._saved_round, settled)

    def resume_training(self, app: AppLearner) -> None:
        """Give an app back a training that came after the checkpoint which it has taken up."""
        if (t := self._saved_round) < self.plan.last:
            app.resume_training(training_after(self._state.path, self.plan.digest, t))

    def save(self, state: PeerState) -> None:
        """Write the checkpoint of a state; at the end of a period, as the usable one, too."""
        ends = self.plan.periods.ends(state.t)
        if ends:
            self.keep_spent()  # by a final step
        checkpoint = self._checkpoint_of(state, is_usable=ends)
        has_finished = state.t >= self.plan.last
        has_diverged = self.last is not None and self.last[0].diverged
        checkpoint = self._sparing.shorten(checkpoint, has_diverged=has_diverged)
        if self._next_card is not None and (ends or not self._state.has_usable):
            self._state.keep_card(self._next_card)
            self._next_card = None
        if ends and not has_finished:
            self._state.keep_usable(checkpoint)
        self._state.save(checkpoint)
        self._saved_round = state.t
        if has_finished:
            self._state.keep_usable(None)
        if ends:
            keep_for_rollback(self._state.path, has_finished=has_finished)

    def keep_usable(self, state: PeerState) -> None:
        """Write a state as the usable checkpoint alone, from which no round goes on."""
        self.keep_spent()  # by a final step
        self._state.keep_usable(self._checkpoint_of(state, is_usable=True))

    def _checkpoint_of(self, state: PeerState, *, is_usable: bool) -> Checkpoint:
        checkpoint = Checkpoint(
            self.plan.digest,
            self.index,
            **vars(state),
            counters=self._byte_counts(),
            schema=self._schema,
            frozen=self._manifest.frozen_digest,
        )
        if self._probing is None:
            return checkpoint
        return self._probing.with_probes(checkpoint, is_usable=is_usable)

    def record(
        self,
        t: int,
        *,
        scores: Scores,
        learning: Learning | None,
        neighbours: Sequence[int],
        bag: frozenset[int],
        clock: Stopwatch,
        notes: dict[str, Any],
        exchanges: int = 0,
        late: int = 0,
        missing: int = 0,
        diverged: bool = False,
        overall: Overall | None = None,
        weights: dict[int, float] | None = None,
    ) -> None:
        """Write the rows of round t."""
        place = {"t": t, "index": self.index, "cluster": self.plan.true_cluster(self.index)}
        if (chosen := self._state.condition.training) and self.plan.periods.ends(t):
            notes = notes | {TRAINING: chosen.to_json()}
        row = MetricRow(
            **place,
            **columns_of(scores),
            learning=learning,
            **precision_and_recall(self.plan.method, bag, neighbours, self.index, self.clusters),
            bag_size=len(bag),
            **self._byte_counts(),
            exchanges=exchanges,
            late=late,
            missing=missing,
            epsilon=None if self._budget is None else self._budget.epsilon,
            diverged=diverged,
            seconds=clock.seconds(),
            time=time.time(),
            notes=notes,
            overall=overall,
        )
        choice = TopologyRow(**place, neighbours=list(neighbours), bag=sorted(bag), weights=weights)
        self._writer.append(row, choice)
        self.journal.add(row.for_others(self.plan), choice)
        self.last = row, choice
        self._count(row)
        self.precision = row.precision

    def tell(self) -> None:
        """Give whoever watches the row of the last round."""
        if self._on_round is not None and self.last is not None:
            self._on_round(self.plan, self.last[0])

    def write_model(self, learner: Learner, model: Vector) -> None:
        """Write the final model [e] by the names of its tensors, with those of the learner.

        A paced device does not write a module's blend again at each renewal. That has several
        networks, and `load_model` reads them from the usable checkpoint.
        """
        path = self._state.path
        can_be_loaded = self._state.has_usable and (path / MODEL_CARD).exists()
        if self.plan.pace and self.plan.tailors_blend and can_be_loaded:
            shutil.rmtree(path / MODELS, ignore_errors=True)  # an old one would pass for the newest
        else:
            self._writer.write_model(
                self.index,
                tensors_for_file(learner, model, with_state=self.plan.final.with_state),
                self._marks(),
            )

    def _marks(self) -> dict[str, str]:
        """Return the metadata by which `load_model` opens the file of a user's module."""
        path = self._state.path / MODEL_CARD
        if self.plan.model == CUSTOM:
            with suppress(OSError, ValueError):  # a learner of the user's own has no card
                card = self._next_card or read_card(path.read_bytes(), path)
                t = self.plan.rounds if self.last is None else self.last[0].t
                return {"card": card_text(card), "round": str(t)}
        return {}

    def write_account(self) -> None:
        """Write traffic and summary; what was sent since the last round's row belongs to it.

        A peer that had finished before it started leaves its account as it is.
        """
        if self._had_finished:
            return
        if self.last is not None:
            row, choice = self.last
            self._writer.append(row.model_copy(update=self._byte_counts()), choice)
        self._writer.write_traffic(self._counters.snapshot())
        self._writer.write_summary(wall_s=time.monotonic() - self._started)
