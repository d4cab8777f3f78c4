"""What peers take over of an app's ServerApp, and what is lost without it.

Flower has no way to ask a ServerApp for either, so it is rehearsed. A second rehearsal, with other
replies, shows what depends on them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from peer.base.names import shown
from peer.errors import UserError
from peer.learning.flower.instructions import TRAIN, Instructions
from peer.learning.flower.rehearsal.made_up import Manner, Pattern
from peer.learning.flower.rehearsal.probes import refuse_what_is_no_mean
from peer.learning.flower.rehearsal.reactions import freeze_reactions
from peer.learning.flower.rehearsal.setting import NeedsServerError, Setting
from peer.learning.flower.rehearsal.transcript import Central, Round, Transcript
from peer.learning.flower.server_rules import WEIGHTED_MEAN, Optimiser, Rule
from peer.learning.learner import LocalState

Rehearse = Callable[[Setting], Transcript]
"""Imports the app anew, and rehearses its ServerApp."""
AskForPattern = Callable[[Instructions, LocalState, Central | None], Pattern | None]
"""Returns real replies to round 1 with these arrays, and a central result, if it can."""


@dataclass(frozen=True)
class ServerSide:
    """What a ServerApp has shown.

    Attributes:
        strategy: what aggregates, within a sentence.
        rounds: its number of rounds, if that is known.
        weight_key: the metric by which a reply is weighed.
        rule: our rule that does what it does with replies, or else the nearest one.
        sampled: how many of how many nodes it lets train in a round, at least.
        lost: a sentence for each kind of thing that it does and peers do not, whatever their plan.
    """

    initial: LocalState
    instructions: Instructions
    strategy: str
    rounds: int | None
    weight_key: str
    rule: Rule
    sampled: tuple[int, int]
    lost: Mapping[str, str]
    rehearsed: Sequence[Round]

    def optimiser_in(self, t: int) -> Optimiser | None:
        """Return the server optimiser of round t, if there is one."""
        return self.rehearsed[min(t, len(self.rehearsed)) - 1].optimiser

    @property
    def optimisers(self) -> list[str]:
        """The names of its server optimisers."""
        return sorted({own.optimiser.kind for own in self.rehearsed if own.optimiser})

    def central_in(self, t: int) -> Central | None:
        """Return the central evaluation of round t, or else the nearest one."""
        order = [*reversed(self.rehearsed[:t]), *self.rehearsed[t:]]
        return next((own.central for own in order if own.central), None)


def server_side(rehearse: Rehearse, setting: Setting, ask_for_pattern: AskForPattern) -> ServerSide:
    """Return what a ServerApp would do in a `setting`.

    Raises UserError if it fails before its first round, or if peers without it would learn
    something wrong or lose a protection.
    """
    setting, first, lost = _first_rehearsal(rehearse, setting, ask_for_pattern)
    fewest = min(len(own.instructions[TRAIN]) for own in first.rounds)
    if _lacks_own_configs(first):
        setting = replace(setting, samples_all=True)
        first = rehearse(setting)
    try:
        second = rehearse(replace(setting, manner=Manner.CONTRARY))
    except NeedsServerError:
        raise
    except UserError:  # with these metrics it has not even begun
        second = Transcript(first.nodes, rules=first.rules)
    name = "the ServerApp" if first.strategy is None else f"the strategy {first.strategy}"
    fitting = [rule for rule in first.rules if rule in second.rules or second.hides_aggregate]
    if not (first.rules or first.hides_aggregate):
        refuse_what_is_no_mean(rehearse, setting, name)
    rule = next(iter(fitting or first.rules), first.robust or WEIGHTED_MEAN)
    lost |= _lost_of_models(first, second, name, rule, fits=bool(fitting))
    lost |= _lost_of_rounds(first, second, setting)
    rounds = len(first.rounds) if first.has_ended else first.declared
    return ServerSide(
        first.initial,
        _instructions_of(first),
        "own aggregation" if first.strategy is None else f"strategy {first.strategy}",
        rounds,
        first.weight_key,
        rule,
        (fewest, first.nodes),
        lost,
        first.rounds,
    )


def _first_rehearsal(
    rehearse: Rehearse, setting: Setting, ask_for_pattern: AskForPattern
) -> tuple[Setting, Transcript, dict[str, str]]:
    """Return a setting in which the ServerApp runs, its transcript, and what that has cost."""
    lost = {}
    try:
        first = rehearse(replace(setting, is_first=True))
    except NeedsServerError:
        raise
    except UserError as error:
        setting = replace(setting, has_plain_server=True)
        try:
            first = rehearse(setting)
        except UserError:
            raise error from error.__cause__
        lost["server"] = (
            f"the app's own Server and central evaluation are left out: {error.message}"
        )
    # Only the app's own code can tell which metrics its own aggregation reads.
    if first.has_own_aggregation or first.failure is not None:
        central = first.failure and next((own.central for own in first.rounds if own.central), None)
        pattern = ask_for_pattern(_instructions_of(first), first.initial, central or None)
        if pattern is not None:
            setting = replace(setting, pattern=pattern)
            first = rehearse(setting)
    return setting, first, lost


def _instructions_of(transcript: Transcript) -> Instructions:
    rounds = [own.instructions for own in transcript.rounds]
    return Instructions(rounds, transcript.evaluate_config)


def _lacks_own_configs(transcript: Transcript) -> bool:
    """Tell whether nodes get different configs in a round in which some of them get none."""
    return any(
        len(by_peer) < transcript.nodes and len({*map(id, by_peer.values())}) > 1
        for own in transcript.rounds
        for by_peer in own.instructions.values()
    )


def _lost_of_models(
    first: Transcript, second: Transcript, name: str, rule: Rule, *, fits: bool
) -> dict[str, str]:
    """Return what the ServerApp does with models, and peers that combine them by `rule` do not."""
    lost = {}
    ours = "the mean" if rule.name == "mean" else f"panmesh's {rule.name}"
    if not first.checked and first.has_own_aggregation:
        lost["unchecked"] = f"{name} sends nothing that shows what it makes of the replies"
    if failure := first.failure or second.failure:
        lost["unchecked"] = (
            f"a rehearsal with made-up replies has not seen all that {name} does, since {failure}"
        )
    if first.hides_aggregate:
        return lost
    if not first.rules:
        lost["aggregation"] = (
            f"{name} makes something else of the replies than {ours}, which peers take instead; "
            "if that is a defence, give the plan a defence.rule"
        )
    elif not fits:
        lost["aggregation"] = (
            f"{name} departs from {ours} when a reply is far off or the metrics change, and peers "
            "do not; if that is a defence, give the plan a defence.rule"
        )
    if first.changes_weights or (second.changes_weights and not second.hides_aggregate):
        lost["weights"] = (
            f"{name} sends nodes other weights than it has aggregated, and peers get the aggregate"
        )
    return lost


def _lost_of_rounds(first: Transcript, second: Transcript, setting: Setting) -> dict[str, str]:
    """Return what is lost of the rounds and their configs, and freeze what depends on replies."""
    lost = {}
    if reacting := freeze_reactions(first, second):
        lost["configs"] = (
            f"the ServerApp sets {shown(reacting)} in the config by the replies or by chance, and "
            "peers keep the value from before that"
        )
    elif _lacks_own_configs(first):
        lost["configs"] = (
            "nodes get configs of their own, but not all nodes in each round, so a peer may get "
            "another node's"
        )
    if second.failure is None and len(second.rounds) != len(first.rounds):
        lost["stopping"] = (
            "the ServerApp decides by the replies when it stops, and peers run the plan's rounds"
        )
    if first.other_messages:
        kinds = shown(sorted(first.other_messages))
        lost["messages"] = (
            f"the ServerApp also sends {kinds}, which peers never get, so no answer counts"
        )
    is_cut_short = not first.has_ended and len(first.rounds) == setting.horizon < setting.last
    if is_cut_short:
        lost["schedule"] = f"peers keep the config of round {setting.horizon} in all later rounds"
    return lost
