"""What peers take over of an app's ServerApp, and what is lost without it.

Flower's own strategies are known. Code of the app's counts as unlike Flower until real replies
confirm it, and only a simulation has these.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peer.base.names import shown
from peer.learning.flower.hints import BY_FLOWER, UNCHECKED
from peer.learning.flower.instructions import TRAIN, Instructions
from peer.learning.flower.rehearsal.stand_ins import clear_configs
from peer.learning.flower.rehearsal.transcript import NeedsServerError, Setting, Transcript
from peer.learning.flower.server_rules import WEIGHTED_MEAN, Optimiser, Rule
from peer.learning.learner import LocalState


@dataclass(frozen=True)
class ServerSide:
    """What a ServerApp has shown.

    Attributes:
        appended: by kind of message, the arrays that it sends after the model's, as FedPer's head.
        strategy: what aggregates, within a sentence.
        rounds: its number of rounds, if that is known.
        is_cut_short: whether it would have gone on beyond the horizon of its dry run.
        weight_key: the metric by which a reply is weighed.
        rule: our rule that does what it does with replies, or else the nearest one.
        sampled: how many of how many nodes it lets train in a round, at least.
        lost: a sentence for each kind of thing that it does and peers do not, whatever their plan.
        optimisers_by_round: its server optimiser in each round that was run.
        stops_early: whether it has ended before the rounds that it had announced.
        has_real_replies: whether real replies have checked it, and made its configs.
        has_own_steps: whether code of the app's handles the replies or the weights.
        is_compared: whether real replies have shown what it makes of them.
        has_central: whether it has a central evaluation.
        has_central_headline: whether that gives numbers here, and nodes are never asked.
        has_stub: whether nodes are never asked, and would fail or answer the same for any model.
    """

    initial: LocalState
    appended: Mapping[str, LocalState]
    instructions: Instructions
    strategy: str
    rounds: int | None
    is_cut_short: bool
    weight_key: str
    rule: Rule
    sampled: tuple[int, int]
    lost: Mapping[str, str]
    optimisers_by_round: Sequence[Optimiser | None]
    stops_early: bool
    has_real_replies: bool
    has_own_steps: bool
    is_compared: bool
    has_central: bool
    has_central_headline: bool = False
    has_stub: bool = False

    @property
    def rounds_seen(self) -> int:
        """The rounds whose configs are known."""
        return len(self.optimisers_by_round)

    def optimiser_in(self, t: int) -> Optimiser | None:
        """Return the server optimiser of round t, if there is one."""
        return self.optimisers_by_round[min(t, self.rounds_seen) - 1]

    @property
    def optimisers(self) -> list[str]:
        """The names of its server optimisers."""
        return sorted({own.kind for own in self.optimisers_by_round if own})


def server_side(transcript: Transcript, setting: Setting) -> ServerSide:
    """Return what a dry run has shown.

    Raises NeedsServerError if peers would learn something wrong, or lose a protection.
    """
    strategy, rounds = transcript.strategy, [own.instructions for own in transcript.rounds]
    name = "the ServerApp" if strategy is None else f"the strategy {strategy}"
    _refuse_what_is_no_mean(transcript, name)
    rule = transcript.known.rule if transcript.known else WEIGHTED_MEAN
    if transcript.comparison.checked and transcript.comparison.rules:
        rule = transcript.comparison.rules[0]
    lost = _lost_of_models(transcript, name, rule) | _lost_of_configs(transcript, setting)
    if transcript.other_messages:
        kinds = shown(sorted(transcript.other_messages))
        lost["messages"] = f"the ServerApp also sends {kinds}, which peers never get"
    stops_early = transcript.has_ended and len(rounds) < (transcript.declared or 0)
    has_true_end = transcript.has_ended and (transcript.has_real_replies or not stops_early)
    asked = min(len(by_kind[TRAIN]) for by_kind in rounds)
    return ServerSide(
        initial=transcript.initial,
        appended=transcript.appended,
        instructions=Instructions(rounds, transcript.evaluate_config),
        strategy="own aggregation" if strategy is None else f"strategy {strategy}",
        rounds=len(rounds) if has_true_end else transcript.declared,
        is_cut_short=not transcript.has_ended and len(rounds) == setting.horizon,
        weight_key=transcript.weight_key,
        rule=rule,
        sampled=(min(asked, transcript.sampled or asked), transcript.nodes),
        lost=lost,
        optimisers_by_round=[own.optimiser for own in transcript.rounds],
        stops_early=stops_early and bool(has_true_end),
        has_real_replies=bool(transcript.has_real_replies),
        has_own_steps=transcript.has_own_steps,
        is_compared=bool(transcript.has_real_replies and transcript.comparison.checked),
        has_central=transcript.central_in(1) is not None,
    )


def _refuse_what_is_no_mean(transcript: Transcript, name: str) -> None:
    if transcript.comparison.signs.takes_updates:
        raise NeedsServerError(
            f"the replies are no models to {name}, but updates or sums: it adds them to its model, "
            "or subtracts them",
            "let the ClientApp return its trained model, or " + BY_FLOWER,
        )
    if transcript.comparison.signs.adds_noise:
        raise NeedsServerError(
            f"{name} adds noise to the model, and no peer would",
            "take it out, or " + BY_FLOWER + "; noise that the ClientApp adds stays",
        )


def _lost_of_models(transcript: Transcript, name: str, rule: Rule) -> dict[str, str]:
    """Return what the ServerApp does with models, and peers that combine them by `rule` do not."""
    comparison, failure = transcript.comparison, transcript.failure
    lost = {}
    if failure and not transcript.has_real_replies:
        lost["unchecked"] = (
            f"peers keep the config of round {len(transcript.rounds)}, and what comes after it is "
            f"unchecked, since without real replies {failure}"
        )
    elif transcript.has_own_code and not transcript.has_real_replies:
        lost["unchecked"] = UNCHECKED
    elif failure:
        lost["unchecked"] = f"not all of {name} is checked, since {failure}"
    elif transcript.has_real_replies and not comparison.checked:
        lost["unchecked"] = f"{name} sends nothing that shows what it makes of the replies"

    is_compared = bool(transcript.has_real_replies and comparison.checked)
    is_known_to_differ = transcript.known is not None and not transcript.known.is_equal
    differs = not comparison.rules if is_compared else is_known_to_differ
    if differs:
        ours = "the mean" if rule.name == "mean" else f"panmesh's {rule.name}"
        lost["aggregation"] = f"{name} makes something else of the replies than {ours}"
    if is_compared and comparison.changes_weights:
        lost["weights"] = f"{name} sends nodes other weights than it has aggregated"
    return lost


def _lost_of_configs(transcript: Transcript, setting: Setting) -> dict[str, str]:
    """Return which configs are not the true ones, and take out what stand-ins have put in."""
    rounds = [own.instructions for own in transcript.rounds]
    reasons = []
    may_hold_stand_ins = transcript.has_own_code and not transcript.has_real_replies
    if may_hold_stand_ins and (unknown := [*clear_configs(rounds), *transcript.withheld]):
        reasons.append(
            f"the ServerApp sets {shown(unknown)} once it has replies, which a device lacks, so "
            "its configs keep what they had before any reply"
        )
    if may_hold_stand_ins and (changing := Instructions(rounds, {}).changing_keys()):
        reasons.append(
            f"the ServerApp has changed {shown(changing)} without real replies, which is right "
            "only if that goes by the round alone"
        )
    has_true_number = setting.knows_nodes and transcript.nodes == setting.nodes
    if transcript.counts_nodes and not has_true_number:
        reasons.append(
            f"the ServerApp counts the nodes, and was shown {transcript.nodes} in place of the "
            "true number, so a config that rests on it is wrong; a plan's n sets that number"
        )
    if any(
        len(by_peer) < transcript.nodes and len({*map(id, by_peer.values())}) > 1
        for by_kind in rounds
        for by_peer in by_kind.values()
    ):
        reasons.append(
            "nodes get configs of their own, but not all nodes in each round, so a peer may get "
            "another node's"
        )
    return {"configs": "; and ".join(reasons)} if reasons else {}
