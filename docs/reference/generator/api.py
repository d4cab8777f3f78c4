"""The page of the Python API: which names it has, and in which order."""

from __future__ import annotations

import panmesh
from generator.definitions import Selection, described
from generator.markup import page, paragraph

FIRST = "Simulations"
"""The section of the names in `panmesh.__all__` that `SECTIONS` does not place."""
SECTIONS = {
    "Federations": "run Plan Result Scores Peer PeerSettings",
    "Models": "load_model held_out export_model LearnedModel",
    "Errors and warnings": "UserError StateError PanmeshWarning collected_warnings",
    "Algorithms of your own": "Algorithm method AlgorithmRound",
    "Methods of your own": "similarity BaseMatcher Round Matcher WeighingMatcher PulledModels "
    "Choice MatcherSettings Evidence draw most_similar check_round check_keys",
    "Tasks of your own": "Task",
    "Metrics of your own": "metric",
    "Learners of your own": "Learner Manifest Entry Stateful Tried",
    "Attacks of your own": "attack Attack View",
}
"""The names under each heading."""
MEMBERS = {
    "Plan": ("load", "from_toml", "to_toml", "digest", "t1", "cluster_of", "true_cluster"),
    "Peer": ("run",),
    "PeerSettings": ("gather", "check"),
}
"""The members to show of a class. Other classes show all that are public."""
ONLY_NAMED = {
    "LearnedModel": "arrays inputs classes_of scores_of around inputs_text records has_adapter",
    "BaseMatcher": "bag notes candidates settle state restore",
    "Plan": "t1 cluster_of true_cluster",
    "MatcherSettings": "merges from_plan within",
    "Learner": "manifest samples initial fit train_losses held_losses evaluate predict",
    "Manifest": "named digest whole_size whole_bytes",
}
"""Members without a description here: another class or page has it, or they serve panmesh."""
SUMMARISED = {
    "LearnedModel": "export network",
    "MatcherSettings": "MatcherSettings",
    "similarity": "similarity",
    "draw": "draw",
    "Manifest": "unflatten flatten",
}
"""The names and members of which only the first paragraph is shown, since another page or
`help()` has the details."""
INTRODUCTIONS = {
    "Simulations": "[Sites](../guides/sites.md#from-python) and "
    "[topologies](../research/topologies.md) show these at work.",
    "Models": "[Using the model](../guides/using-the-model.md) shows these at work, and "
    "[Exports](models.md#exports) says what a file holds.",
    "Learners of your own": "[A learner](extending.md#a-learner) describes the members of "
    "`Learner`.",
    "Algorithms of your own": "[Algorithms](../research/algorithms.md) has whole programs.",
    "Methods of your own": "[Extending](extending.md) has whole programs for this section and "
    "the following ones. The fields of `MatcherSettings` are mostly [keys of the plan](plan.md).",
}
OPENING = (
    "Import these names from `panmesh`, since other modules may move. `help()` tells more. An "
    "argument or a file that cannot be used raises `UserError`, whose message says why. A damaged "
    "state directory raises `StateError`. A *plan* is what a federation agrees on, and its keys "
    "have [a page of their own](plan.md). The fields of `PeerSettings` are a peer's "
    "[settings](peer.md#settings).",
    "The examples assume `from panmesh import *`. In them, `mine.csv` is a site's table with the "
    "label `diagnosis`, `state` is the directory of a peer that has learned from it, and `new.csv` "
    "has further rows. A shape such as [m, k] means m samples with k values each, and [e] is a "
    "model's weights as one vector.",
)


def api_page() -> str:
    """Return the page of the Python API. Raises IncompleteError."""
    blocks = [*map(paragraph, OPENING)]
    for heading, names in names_by_heading().items():
        blocks += [f"## {heading}", paragraph(INTRODUCTIONS.get(heading, ""))]
        for name in names:
            blocks.append(f"### `panmesh.{name}`")
            blocks += described(getattr(panmesh, name), selection_of(name))
    return page("Python API", blocks)


def selection_of(name: str) -> Selection:
    """Return what the page shows of a public name."""
    return Selection(
        members=MEMBERS.get(name),
        only_named=ONLY_NAMED.get(name, "").split(),
        summarised=SUMMARISED.get(name, "").split(),
    )


def names_by_heading() -> dict[str, list[str]]:
    """Return all public names, in the order of the page."""
    sections = {heading: names.split() for heading, names in SECTIONS.items()}
    placed = {name for names in sections.values() for name in names}
    # In this order, simulate_sites is followed by SitesResult.
    public = sorted(panmesh.__all__, key=lambda name: name.removeprefix("simulate_").lower())
    return {FIRST: [name for name in public if name not in placed], **sections}
