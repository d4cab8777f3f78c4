"""Whether a method that searches for similar peers has any left to choose among."""

from __future__ import annotations

from peer.plan.plan import Plan


def lack_of_choice(plan: Plan, members: int | None = None) -> str:
    """Return a warning if each of so many `members` averages with all others; else "".

    Without their number, the plan tells how many may learn together. Two get no warning, since
    they have no choice whatever k is.
    """
    k = plan.matching.k
    fewest = members
    if fewest is None:
        fewest = plan.n or max(plan.quorum, 3)
    if not (plan.traits.search and 2 < fewest <= k + 1):
        return ""
    effect = f"a peer averages with all {fewest - 1} others"
    if members is None and not plan.n:
        effect = f"until there are {k + 2} devices, each averages with all others"
    return (
        f"matching.k = {k}: {effect}, and chooses none; "
        "k should be below the size of the smallest cluster"
    )
