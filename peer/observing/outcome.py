"""What a run has come to, for the first sentence of its pages: scores, a baseline, and groups.

Names of methods and metrics are users' text, so callers escape markup.
"""

from __future__ import annotations

from dataclasses import dataclass
from statistics import fmean

from peer.base.recipe import Chosen
from peer.metrics import app_text
from peer.metrics.bag_groups import LastBag, groups_of_bags
from peer.metrics.found_groups import has_planted_groups
from peer.metrics.headline import Headline
from peer.observing.federation_log import FederationLog
from peer.plan.catalog import FLOWER

_COUNTS = {2: "two", 3: "three", 4: "four", 5: "five", 6: "six"}


@dataclass(frozen=True)
class RunResult:
    """What a run has come to. `score` and `alone` are means of the `headline` metric, None where
    they are not known. `who` is like "the peers", and a `setting` like "with cfl". If it
    `lacks_measure`, any scores are by a guess that decides nothing. `training` is the recipe
    that a race has given all of them."""

    headline: Headline
    score: float | None
    alone: float | None = None
    groups: int = 0
    who: str = "the peers"
    setting: str = ""
    is_finished: bool = True
    is_optimistic: bool = False
    lacks_measure: bool = False
    training: Chosen | None = None

    @property
    def sentence(self) -> str:
        """Such as "The peers reached a mean accuracy of 90.7 %, against 87.7 % alone, and found two
        groups." It keeps a number and its percent sign on one line."""
        headline, score, alone = self.headline, self.score, self.alone
        is_one = self.who.startswith(("this ", "1 of "))
        who = self.who if self.is_finished else f"{self.who} {'has' if is_one else 'have'}"
        parts = ["" if self.is_finished else "so far", self.setting]
        if self.lacks_measure:
            parts.append(f"{who} trained, but without evaluate nothing tells how well")
        elif score is None:
            parts.append(f"{who} reported no result")
        else:
            metric = f"{'test' if is_one else 'mean'} {headline.title}"
            direction = "" if headline.maximise else " (lower is better)"
            parts.append(f"{who} reached a {metric} of {headline.format(score)}{direction}")
            if self.is_optimistic:  # such a score would beat any fair baseline
                parts.append("which is optimistic")
            elif alone is not None:
                parts.append(_against(headline, score, alone))
        if self.groups > 1 and not self.lacks_measure:
            parts.append(f"and found {_COUNTS.get(self.groups, self.groups)} groups")
        text = ", ".join(filter(None, parts)).replace(" %", "\N{NO-BREAK SPACE}%")
        of_training = f" The training is {self.training}." if self.training else ""
        return f"{text[0].upper()}{text[1:]}.{of_training}"


def _against(headline: Headline, score: float, alone: float) -> str:
    if headline.format(score) == headline.format(alone):
        return "the same as alone"
    is_worse = headline.sign * score < headline.sign * alone
    return f"{'which is worse than' if is_worse else 'against'} {headline.format(alone)} alone"


def result_of(log: FederationLog) -> RunResult:
    """Return the result so far, or at the end. It leaves out attackers."""
    peers = log.peers if log.partial else log.members
    rows = [row for row in map(log.last, peers) if row is not None]
    attackers = {row.index for row in rows if row.attacker}
    honest = [index for index in peers if index not in attackers]
    scores, alone = _scores(log, honest)
    who = "the peers"
    if log.partial:
        who = "this peer" if len(peers) == 1 else "these peers"
    if 0 < len(scores) < len(honest):  # the first to finish do not speak for all
        who = f"{len(scores)} of {len(honest)} peers"
    # Without rows, the node tells a score but not its mark.
    is_unmarked = not rows and log.plan.model == FLOWER and log.plan.judges_by_loss
    is_unmarked |= any(app_text.mark(told.verdict.by_app) for told in log.verdicts())
    measures = {told.verdict.measured_by for told in log.verdicts()}
    recipes = [*log.recipes()]
    return RunResult(
        log.headline,
        log.headline.mean(scores),
        alone=None if log.plan.traits.is_alone else alone,
        training=recipes[0] if len(recipes) == 1 else None,
        groups=0 if log.partial else _count_groups(log),
        who=who,
        setting="training alone" if log.plan.traits.is_alone else "",
        is_finished=log.is_over,
        is_optimistic=is_unmarked or any(app_text.mark(row.by_app) for row in rows),
        lacks_measure=measures == {"nothing"},
    )


def _scores(log: FederationLog, peers: list[int]) -> tuple[list[float], float | None]:
    """Return the known scores of the usable models, and the mean score alone if that is known."""
    verdicts = [told.verdict for told in log.verdicts()]
    pairs = [
        (v.federated, v.alone) for v in verdicts if v.federated is not None and v.alone is not None
    ]
    if pairs:
        return [federated for federated, _ in pairs], fmean(alone for _, alone in pairs)
    plan = log.plan
    newest = [score for index in peers if (score := log.sighting(index).score) is not None]
    if newest and (log.is_over or not plan.blends):
        return newest, log.alone.get(log.round)
    # Not every round is scored, and between two blends a score is of a network that nobody uses.
    for t in reversed(log.rounds):
        if (plan.periods.ends(t) or not plan.blends) and (scores := log.values(t, "score")):
            return [scores[index] for index in peers if index in scores], log.alone.get(t)
    return [], None


def _count_groups(log: FederationLog) -> int:
    """Return how many groups the peers have found. Bags form patterns by chance, too, so they count
    only if a test has shown that they pay, or if they are the clusters that a simulation made."""
    plan = log.plan
    if (tested := log.groups()) is not None:
        return len(tested.grouping.groups)
    if plan.groups_by_gain and (formed := log.bag_groups()) is not None:
        return sum(len(group) > 1 for group in formed.groups)
    if not has_planted_groups(plan):
        return 0
    bags = []
    clusters: dict[int | None, list[int]] = {}
    for index in log.members:
        clusters.setdefault(plan.cluster_of(index), []).append(index)
        bags.append(LastBag(index, log.sighting(index).round, log.partners_of(index) or ()))
    formed = groups_of_bags(plan, bags)
    if formed is None or {*formed.groups} != {*map(tuple, clusters.values())}:
        return 0
    return sum(len(group) > 1 for group in formed.groups)
