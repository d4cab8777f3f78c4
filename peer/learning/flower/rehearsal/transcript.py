"""What the dry run of a ServerApp is given, and what that app sends and does in it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peer.errors import UserError
from peer.learning.flower.client import Node
from peer.learning.flower.instructions import EVALUATE, TRAIN, ByPeer
from peer.learning.flower.rehearsal.comparison import Comparison
from peer.learning.flower.replies import WEIGHT
from peer.learning.flower.server_rules import Known, Optimiser
from peer.learning.learner import LocalState


@dataclass(frozen=True)
class Setting:
    """The circumstances of a ServerApp's dry run.

    Attributes:
        here: the nodes whose data this machine has. A simulation has all, and a device one.
        nodes: how many the ServerApp is shown, at least.
        knows_nodes: whether that is the true number.
        horizon: the most rounds that are run.
        is_simulated: whether all nodes are here, so that own code can get real replies.
        expects_own_code: whether replies are real even while only Flower's code has shown.
        has_plain_server: whether Flower's Server and ClientManager replace those of the app,
            and `start` gets no central evaluation.
    """

    here: Sequence[Node]
    nodes: int
    knows_nodes: bool
    horizon: int
    is_simulated: bool
    expects_own_code: bool = False
    has_plain_server: bool = False


class NeedsServerError(UserError):
    """The app would be wrong or unprotected without its server."""


class NeedsRealRepliesError(NeedsServerError):
    """Stand-ins have answered code that a simulation could have checked."""


class Central(NamedTuple):
    """A central evaluation. `evaluate` takes a round and arrays, and returns metrics or None. `t`
    is the round as the app counts it here, and `last` the last one in that count."""

    evaluate: Callable[[int, LocalState], Mapping[str, Any] | None]
    t: int
    last: int


@dataclass
class Round:
    """One round of the ServerApp: its instructions by kind, and what its strategy has done."""

    instructions: dict[str, ByPeer] = field(default_factory=lambda: {TRAIN: {}, EVALUATE: {}})
    optimiser: Optimiser | None = None
    central: Central | None = None


@dataclass
class Transcript:
    """The record of one dry run with so many `nodes`.

    Attributes:
        initial: the arrays with which the ServerApp begins.
        appended: by kind of message, the arrays that its strategy first sends after the model's.
        has_own_steps: whether code of the app's handles the replies or the weights, or might.
        may_react: whether a function of the app's that hears results can change the configs.
        has_real_replies: whether the ClientApp has made all replies; None before the first.
        counts_nodes: whether code of the app's has asked for the nodes.
        sampled: the fewest nodes that its strategies let train in a round.
        declared: the rounds that it has announced, if it has done so only once.
        has_ended: whether it has returned by itself.
        failure: why it has not got to its end, or with real replies why a part of it has failed.
        withheld: the attributes that make its configs, and that stand-ins would have changed.
        known: the first of Flower's own aggregations that it has called.
        other_messages: the kinds of its messages that are neither training nor evaluation.
    """

    nodes: int
    initial: LocalState = field(default_factory=dict)
    appended: dict[str, LocalState] = field(default_factory=dict)
    rounds: list[Round] = field(default_factory=list)
    strategy: str | None = None
    has_own_steps: bool = False
    may_react: bool = False
    has_real_replies: bool | None = None
    counts_nodes: bool = False
    sampled: int | None = None
    weight_key: str = WEIGHT
    evaluate_config: Mapping[str, Any] = field(default_factory=dict)
    declared: int | None = None
    has_ended: bool = False
    failure: str | None = None
    withheld: dict[str, None] = field(default_factory=dict)
    known: Known | None = None
    other_messages: set[str] = field(default_factory=set)
    comparison: Comparison = field(default_factory=Comparison)

    @property
    def has_own_code(self) -> bool:
        """Whether only real replies show what the ServerApp does."""
        return self.has_own_steps or self.may_react

    def central_in(self, t: int) -> Central | None:
        """Return the central evaluation of round t, or else the nearest one."""
        order = [*reversed(self.rounds[:t]), *self.rounds[t:]]
        return next((own.central for own in order if own.central), None)
