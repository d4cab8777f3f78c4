"""The protection that a device has joined under, and a weaker one that it is asked to accept."""

from __future__ import annotations

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final

from pydantic import BaseModel, ConfigDict

from peer.base.files.checksummed import Checksummed
from peer.base.names import shown
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.omissions import kept_out, let_in
from peer.plan.safety import GROUPS_REVEAL, check_rows
from peer.storage.owner.spare import read_record, write_record
from peer.system import shell

JOINED: Final = "protection.json"


class Noise(BaseModel):
    """A plan's total `epsilon` and its `delta`, for all rows of a `subject` if it names one."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    epsilon: float
    delta: float
    subject: str | None = None


class Protection(BaseModel):
    """What a plan promises a site: only masked sums, `noise`, and columns that are `kept_out`.

    One that `picks_rows` lets few rows stand behind a sum. `buffers` are those that travel.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    by_sums: bool = False
    noise: Noise | None = None
    kept_out: tuple[str, ...] = ()
    picks_rows: bool = False
    finds_groups: bool = False
    buffers: tuple[str, ...] = ()

    @classmethod
    def of(cls, plan: Plan) -> Protection:
        """Return that of a plan. Noise that is drawn from the seed is none."""
        noise = None
        if plan.has_noise and not plan.privacy.repeatable:
            subject = plan.table.subject if plan.epsilon else None
            noise = Noise(epsilon=plan.budget, delta=plan.privacy.delta, subject=subject)
        return cls(
            by_sums=plan.by_sums,
            noise=noise,
            kept_out=kept_out(plan),
            picks_rows=_picks_rows(plan),
            finds_groups=plan.finds_groups,
            buffers=plan.training.buffers,
        )

    def below(self, floor: Protection) -> Iterator[str]:
        """Yield in words what this sends, and a `floor` does not."""
        if floor.by_sums and not self.by_sums:
            yield "this site's models and scores, without masks"
        if floor.noise is not None:
            yield from self._less_noise_than(floor.noise)
        if self.by_sums and self.picks_rows and not floor.picks_rows:
            yield "sums over only a few of this site's rows"
        if self.by_sums and floor.by_sums and self.finds_groups and not floor.finds_groups:
            yield f"a search for groups of sites, by which {GROUPS_REVEAL}"
        if columns := let_in(floor.kept_out, self.kept_out):
            yield f"the values and category names of {shown(columns, len(columns))}"
        if buffers := [name for name in self.buffers if name not in floor.buffers]:
            yield f"the module's buffers {shown(buffers, len(buffers))}"

    def _less_noise_than(self, floor: Noise) -> Iterator[str]:
        if (noise := self.noise) is None:
            yield f"no noise, in place of epsilon {floor.epsilon:g}"
            return
        if noise.epsilon > floor.epsilon:
            yield f"epsilon {noise.epsilon:g} in place of {floor.epsilon:g}"
        if noise.delta > floor.delta:
            yield f"delta {noise.delta:g} in place of {floor.delta:g}"
        if floor.subject not in (None, noise.subject):
            yield f"an epsilon that no longer covers all rows of one {floor.subject}"


def _picks_rows(plan: Plan) -> bool:
    try:
        check_rows(plan)
    except UserError:
        return True
    return False


class Joined(Checksummed):
    """The protection that is `agreed`, and the one that the device waits for, with the `question`
    that this puts to its owner."""

    agreed: Protection
    asked: Protection | None = None
    question: tuple[str, ...] = ()

    @classmethod
    def stored(cls, state: Path) -> Joined | None:
        """Return that of a state, if it has one. Raises StateError."""
        return read_record(cls, JOINED, state, None)

    def keep(self, state: Path) -> None:
        """Store it. Raises StateError."""
        write_record(self, JOINED, state, None)

    @property
    def code(self) -> str:
        """What the owner agrees by, so that a later change of the plan gets no consent by it."""
        return sha256(self.model_dump_json().encode()).hexdigest()[:16]

    def command(self, state: Path) -> str:
        """Return the command by which the owner agrees to what is asked."""
        return f"peer agree {self.code} --state {shell.quoted(str(state.absolute()))}"


def asks_for_less(state: Path) -> bool:
    """Tell whether a device waits for consent to a weaker plan. Raises StateError."""
    joined = Joined.stored(state)
    return joined is not None and joined.asked is not None
