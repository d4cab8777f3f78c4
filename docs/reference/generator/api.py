"""The page of the Python API: which names it has, and in which order."""

from __future__ import annotations

from pkgutil import resolve_name

import panmesh
from generator.definitions import Selection, described
from generator.markup import page, paragraph

FIRST = "Simulations"
"""The section of the names in `panmesh.__all__` that `SECTIONS` does not place."""
SECTIONS = {
    "Federations": (
        "panmesh:run Plan Result",
        "peer.learning.learner:Scores",
        "panmesh:Peer PeerSettings",
    ),
    "Models": ("panmesh:load_model held_out export_model", "peer.export.model:LearnedModel"),
    "Errors and warnings": ("panmesh:UserError PanmeshWarning",),
    "Algorithms of your own": ("panmesh:Algorithm method", "peer.algorithms.round:AlgorithmRound"),
    "Methods of your own": (
        "panmesh:similarity",
        "peer.matching.registry:method",
        "peer.matching.common:BaseMatcher Round",
        "peer.matching.base:Matcher WeighingMatcher PulledModels Choice MatcherSettings Evidence",
        "peer.matching.selection:draw most_similar check_round check_keys",
    ),
    "Tasks of your own": ("panmesh:Task",),
    "Metrics of your own": ("peer.metrics:metric",),
    "Learners of your own": (
        "peer.learning.learner:Learner Manifest Entry Stateful",
        "peer.learning.trial:Tried",
    ),
}
"""By heading, modules and the names to import from each."""
MEMBERS = {
    "panmesh.Plan": ("load", "from_toml", "to_toml", "digest", "t1", "cluster_of", "true_cluster"),
    "panmesh.Peer": ("run",),
    "panmesh.PeerSettings": ("gather", "check"),
}
"""The members to show of a class. Other classes show all that are public."""
ONLY_NAMED = {
    "peer.export.model.LearnedModel": "arrays inputs classes_of scores_of around inputs_text "
    "records has_adapter",
    "peer.matching.common.BaseMatcher": "bag notes candidates settle state restore",
    "panmesh.Plan": "t1 cluster_of true_cluster",
    "peer.matching.base.MatcherSettings": "merges from_plan within",
    "peer.learning.learner.Learner": "manifest samples initial fit train_losses held_losses "
    "evaluate predict",
    "peer.learning.learner.Manifest": "named digest whole_size whole_bytes",
}
"""Members without a description here: another class or page has it, or they serve panmesh."""
SUMMARISED = {
    "peer.export.model.LearnedModel": "export network",
    "peer.matching.base.MatcherSettings": "MatcherSettings",
    "panmesh.similarity": "similarity",
    "peer.matching.selection.draw": "draw",
    "peer.learning.learner.Manifest": "unflatten flatten",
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
    "These names stay compatible from release to release, and `help()` tells more of each. An "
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
    first_path_of: dict[object, str] = {}
    for heading, paths in paths_by_heading().items():
        blocks += [f"## {heading}", paragraph(INTRODUCTIONS.get(heading, ""))]
        for path in paths:
            thing = resolve_name(path)
            first_path = first_path_of.setdefault(thing, path)
            blocks.append(f"### `{path}`")
            if first_path == path:
                blocks += described(thing, selection_of(path))
            else:
                blocks.append(f"The same as `{first_path}`.")
    return page("Python API", blocks)


def selection_of(path: str) -> Selection:
    """Return what the page shows of the name with this dotted path."""
    return Selection(
        members=MEMBERS.get(path),
        only_named=ONLY_NAMED.get(path, "").split(),
        summarised=SUMMARISED.get(path, "").split(),
        has_examples=path.startswith("panmesh."),
    )


def paths_by_heading() -> dict[str, list[str]]:
    """Return the dotted paths of all names on the page."""
    sections: dict[str, list[str]] = {}
    for heading, lines in SECTIONS.items():
        for line in lines:
            module, names = line.split(":")
            sections.setdefault(heading, []).extend(f"{module}.{name}" for name in names.split())
    placed = {path for paths in sections.values() for path in paths}
    # In this order, simulate_sites is followed by SitesResult.
    public = sorted(panmesh.__all__, key=lambda name: name.removeprefix("simulate_").lower())
    rest = [path for name in public if (path := f"panmesh.{name}") not in placed]
    return {FIRST: rest, **sections}
