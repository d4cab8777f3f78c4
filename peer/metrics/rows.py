"""The rows of a run, metrics of the matching where true clusters are known, and own metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from peer.metrics.difference import Overall
from peer.metrics.learning import Learning
from peer.metrics.verdict import OMITTED_IF_NONE, Verdict
from peer.plan import Plan
from peer.plan.methods import traits_of

OwnMetric = Callable[[Any, Any], float]
"""A metric of one's own: labels [m] and predicted classes [m] of a peer's test set -> a figure."""

METRICS: dict[str, OwnMetric] = {}
"""The metrics of one's own by name, in the order in which they were registered."""


def metric(name: str) -> Callable[[OwnMetric], OwnMetric]:
    """Register the decorated function: every row of an evaluated round then has its figure, and the
    summary its mean. Raises ValueError when the name is taken.

    Examples:
        >>> from sklearn.metrics import cohen_kappa_score
        >>> from panmesh import metric
        >>> @metric("kappa")
        ... def kappa(labels, predicted):
        ...     return cohen_kappa_score(labels, predicted)
    """

    def register(function: OwnMetric) -> OwnMetric:
        if name in METRICS or name in MetricRow.model_fields:
            raise ValueError(f"there is a metric {name} already")
        METRICS[name] = function
        return function

    return register


ByApp = Literal["fair", "optimistic"]

WENT_BACK = "went_back"
"""The note of a round whose training diverged, and was done from the peer's own model instead."""
BY_GRAPH_WEIGHTS = "by_graph_weights"
"""The note of a round in which a user's algorithm has used the weights that dpsgd would."""


class _Row(BaseModel):
    """A line of a run's files. Unknown keys are ignored; NaN and Inf become null."""

    model_config = ConfigDict(extra="ignore", frozen=True, ser_json_inf_nan="null")

    t: int = Field(ge=0, description="round, 1-based")
    index: int = Field(ge=0, description="the peer")
    cluster: int | None = Field(default=None, description="its true cluster, where one is known")


class Seconds(BaseModel):
    """Wall time of the parts of one round, in seconds."""

    model_config = ConfigDict(frozen=True)

    train: float = 0.0
    match: float = 0.0
    aggregate: float = 0.0
    evaluate: float = 0.0
    round: float = 0.0


class MetricRow(_Row):
    """What one peer measured in one round. Scores are of w_i^t, the model after averaging."""

    accuracy: float | None = None
    """On the peer's own test set, from 0 to 1; null in regression and without test rows."""
    loss: float | None = None
    """The mean loss on the peer's own test set; null without test rows."""
    precision: float | None = None
    """The share of its bag that is of its true cluster; null without a bag or clusters."""
    recall: float | None = None
    """The share of its true cluster that is in its bag; null without a bag or clusters."""
    metrics: dict[str, float | None] = Field(
        default_factory=dict, description="the task's and own metrics, on the peer's test set"
    )
    scored_samples: Annotated[int | None, OMITTED_IF_NONE] = Field(
        default=None, description="the size of that test set, where it is known"
    )
    learning: Annotated[Learning | None, OMITTED_IF_NONE] = Field(
        default=None, description="the figures of its training and of its validation samples"
    )
    bag_size: int | None = None
    """The number of peers in its bag."""
    payload_sent: int = 0
    """Bytes of models and sketches since the start."""
    payload_received: int = 0
    """Bytes of models and sketches since the start."""
    wire_sent: int = 0
    """All bytes since the start."""
    wire_received: int = 0
    """All bytes since the start."""
    exchanges: int = Field(default=0, description="probes and pulls of the round")
    late: int = Field(default=0, description="peers whose answer came late")
    missing: int = Field(default=0, description="peers left out of the round")
    diverged: bool = Field(default=False, description="whether the round's training diverged")
    epsilon: float | None = Field(
        default=None, description="spent so far of the peer's samples, with differential privacy"
    )
    seconds: Seconds = Seconds()
    """The time of `train`, `match`, `aggregate`, `evaluate` and the whole `round`."""
    time: float = Field(default=0.0, description="when the round ended, Unix seconds")
    notes: dict[str, Any] = Field(default_factory=dict, description="remarks of the method")
    attacker: bool = Field(
        default=False, description="whether an experiment has it attack; no figure counts it then"
    )
    verdict: Annotated[Verdict | None, OMITTED_IF_NONE] = Field(
        default=None, description="in the last round, if there is one"
    )
    overall: Annotated[Overall | None, OMITTED_IF_NONE] = Field(
        default=None, description="the verdict over all sites, where a masked sum has given one"
    )
    by_app: Annotated[ByApp | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="set if a Flower app has scored; optimistic once its evaluation data have "
        "chosen among models",
    )
    on_common_test: Annotated[dict[str, float | None] | None, OMITTED_IF_NONE] = Field(
        default=None, description="loss and metrics on the common test set of a virtual run"
    )

    def commonly_tested(self) -> MetricRow:
        """Return the row with the scores on the common test set in the place of the peer's own."""
        metrics = dict(self.on_common_test or {})
        columns = {name: metrics.pop(name, None) for name in ("accuracy", "loss")}
        return self.model_copy(update={**columns, "metrics": metrics, "scored_samples": None})

    def impersonal(self) -> MetricRow:
        """Return the row without what tells of the peer's samples, for those who may not know."""
        hidden = ("accuracy", "loss", "scored_samples", "verdict", "by_app", "on_common_test")
        return self.model_copy(update={**dict.fromkeys(hidden), "metrics": {}, "learning": None})

    def for_others(self, plan: Plan) -> MetricRow:
        """Return the row as it may leave the device under a plan. The time of a training tells the
        number of samples, which sums are to hide, too."""
        learning = self.learning and self.learning.for_others()
        # Nobody else needs the number of test samples.
        row = self.model_copy(update={"scored_samples": None, "learning": learning})
        row = row.impersonal() if plan.hides_scores else row
        hidden = {"seconds": Seconds(), "diverged": False, "notes": {}}
        return row.model_copy(update=hidden) if plan.by_sums else row


class TopologyRow(_Row):
    """Whom one peer averaged with in one round, and whom it takes for its own cluster."""

    neighbours: list[int] = Field(default_factory=list)
    """The peers that it has averaged with."""
    bag: list[int] = Field(default_factory=list)
    """The peers that it takes for its own cluster."""
    weights: Annotated[dict[int, float] | None, OMITTED_IF_NONE] = Field(
        default=None,
        description="in a scenario, the peer's row of the mixing matrix, with its own index; "
        "null where no weighted mean describes what it did",
    )


class TrueClusters(tuple[int, ...]):
    """The true cluster of every peer, and the clusters' sizes, counted once."""

    @cached_property
    def sizes(self) -> Counter[int]:
        """How many peers each cluster has."""
        return Counter(self)


def precision_and_recall(
    method: str,
    bag: Collection[int],
    neighbours: Collection[int],
    index: int,
    clusters: Sequence[int],
) -> dict[str, float | None]:
    """Return the `precision` and the `recall` of the row of peer `index`.

    They are those of its bag. A method without a bag is judged by the neighbours that it used; with
    a coordinator a bag may be empty, of a peer that is alone with its model.
    """
    judged = bag if traits_of(method).is_central else (bag or neighbours)
    known = clusters if isinstance(clusters, TrueClusters) else TrueClusters(clusters)
    members = Counter(known[j] for j in judged)
    members[known[index]] += 1
    return precision_and_recall_of_counts(members, index, known)


def precision_and_recall_of_counts(
    members: Mapping[int, int], index: int, clusters: TrueClusters
) -> dict[str, float | None]:
    """Return precision and recall of a bag: `members` counts it by true cluster, with `index`.

    Precision is the share of the bag that is of the true cluster of `index`; recall the share of
    that cluster's other members that is in the bag. Both are None when the bag is empty, all
    peers are of one cluster, or no cluster has two: nothing is then right or wrong. Recall is None,
    too, when the cluster has nobody else.
    """
    own, size = members[clusters[index]] - 1, sum(members.values()) - 1
    others = clusters.sizes[clusters[index]] - 1
    if not size or len(clusters.sizes) in (1, len(clusters)):
        return {"precision": None, "recall": None}
    return {"precision": own / size, "recall": own / others if others else None}


def clusters_found(bags: Mapping[int, Collection[int]]) -> int:
    """Return the number of `mutual_components`."""
    return len(mutual_components(bags))


def mutual_components(bags: Mapping[int, Collection[int]]) -> list[set[int]]:
    """Return the components of the graph of mutual bag membership, the largest first.

    Its vertices are the keys, peers with their bags; two are joined when each is in the other's.
    """
    sets = {i: set(bag) for i, bag in bags.items()}
    unseen, components = set(sets), list[set[int]]()
    while unseen:
        reached = [unseen.pop()]
        components.append(set(reached))
        while reached:
            i = reached.pop()
            mutual = {j for j in unseen & sets[i] if i in sets[j]}
            unseen -= mutual
            components[-1] |= mutual
            reached += mutual
    return sorted(components, key=lambda own: (-len(own), min(own)))


def is_untrained(rounds: Iterable[tuple[bool, Mapping[str, object]]]) -> bool:
    """Tell from `diverged` and the notes of a peer's rounds whether every training diverged, and
    none was made up for. Rounds in which a peer took no part do not count."""
    took_part = [(diverged, notes) for diverged, notes in rounds if notes.get("took_part", True)]
    return bool(took_part) and all(
        diverged and not notes.get(WENT_BACK) for diverged, notes in took_part
    )
