"""The one sentence with which every page begins, and the terms that pages must explain.

Names of methods and metrics are users' text, so callers escape markup.
"""

from __future__ import annotations

from dataclasses import dataclass

from peer.metrics.headline import Headline

PRECISION_AND_RECALL = (
    "The simulation has made clusters of similar peers. Precision is the share of a peer's "
    "partners that are of its own cluster, and recall is the share of that cluster that it has as "
    "partners. Both are 1 at best."
)
_COUNTS = {2: "two", 3: "three", 4: "four", 5: "five", 6: "six"}


@dataclass(frozen=True)
class RunResult:
    """What a run has come to. `score` and `alone` are means of the `headline` metric, None where
    they are not known. `who` is one if it begins with "this"; a `setting` is like "with cfl"."""

    headline: Headline
    score: float | None
    alone: float | None = None
    groups: int = 0
    who: str = "the peers"
    setting: str = ""
    is_finished: bool = True
    is_optimistic: bool = False

    @property
    def sentence(self) -> str:
        """Such as "The peers reached a mean accuracy of 90.7 %, against 87.7 % alone, and found two
        groups." It keeps a number and its percent sign on one line."""
        headline, score, alone = self.headline, self.score, self.alone
        is_one = self.who.startswith("this ")
        who = self.who if self.is_finished else f"{self.who} {'has' if is_one else 'have'}"
        parts = ["" if self.is_finished else "so far", self.setting]
        if score is None:
            parts.append(f"{who} reported no score")
        else:
            metric = f"{'test' if is_one else 'mean'} {headline.title}"
            direction = "" if headline.maximise else " (lower is better)"
            parts.append(f"{who} reached a {metric} of {headline.format(score)}{direction}")
            if self.is_optimistic:  # such a score would beat any fair baseline
                parts.append("which is optimistic")
            elif alone is not None:
                parts.append(_against(headline, score, alone))
        if self.groups > 1:
            parts.append(f"and found {_COUNTS.get(self.groups, self.groups)} groups")
        text = ", ".join(filter(None, parts)).replace(" %", "\N{NO-BREAK SPACE}%")
        return f"{text[0].upper()}{text[1:]}."


def _against(headline: Headline, score: float, alone: float) -> str:
    if headline.format(score) == headline.format(alone):
        return "the same as alone"
    is_worse = headline.sign * score < headline.sign * alone
    return f"{'which is worse than' if is_worse else 'against'} {headline.format(alone)} alone"
