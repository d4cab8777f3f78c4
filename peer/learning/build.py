"""Puts a peer's learner together from the plan and from what the person gave on this machine, and
builds it again, without the data, to use what was learned.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.partition import Poison
from peer.learning.from_samples import Site
from peer.learning.kinds.kind import kind_of, kind_of_card
from peer.learning.learner import Learner, LocalState
from peer.learning.training.budget import Budget
from peer.plan import Plan


def make_learner(plan: Plan, index: int, *, data: str | None = None) -> Learner:
    """Return the learner of peer `index` of a plan whose model is built in, on the CPU.

    `data` as in `prepare`. Raises UserError.
    """
    learner, _ = prepare(plan, index, data=data)
    return learner


def prepare(
    plan: Plan,
    index: int,
    *,
    data: str | None = None,
    dealt: bool = False,
    model: str | None = None,
    device: str = "cpu",
    threads: int = 1,
    poison: Poison | None = None,
    cluster: int | None = None,
    part: float = 1.0,
    budget: Budget | None = None,
    task: str | None = None,
    dataset: Dataset | None = None,
    verdict: bool = False,
    start: LocalState | None = None,
    sources: Sources | None = None,
) -> tuple[Learner, ModelCard]:
    """Return the learner of peer `index`, and what is needed to build its model again.

    `data`: a spec of the peer's own data, or, if `dealt`, of data that are dealt to all peers
    instead of the plan's. `model`: what --model says, a module factory or a pretrained model.
    `device`: see `find_device`. `threads`: torch's, in this process. `poison`, `cluster`, `part`:
    an experiment's, see `deal`. `budget`: the spent privacy budget, none spent by default. `task`:
    what --task says. `dataset`: what `data` names, if it is loaded already. `verdict`: make one
    where the plan says nothing, unless the model is large. `start`: the tensors of w_0 by name, if
    the plan names a model to start from. Raises UserError when something is missing or does not
    fit, or a trial step fails. `sources` replace `data`, `model` and `task`.

    [choice] One thread by default: small models gain little from a second, lose tenfold when peers
    share the cores, and one thread repeats bit by bit.
    """
    site = Site(
        plan,
        index,
        dealt=dealt,
        device=device,
        threads=threads,
        poison=poison,
        cluster=cluster,
        part=part,
        budget=budget,
        dataset=dataset,
        wants_verdict=verdict,
        start=start,
    )
    return kind_of(sources or Sources(data, model, task)).learner(site)


def rebuild(card: ModelCard, state: Iterable[str] = (), device: str = "cpu") -> Learner:
    """Return a learner of the card's model without data: it applies any vector of its manifest, and
    takes a local `state` of these names. Raises UserError when it cannot be built."""
    return kind_of_card(card).rebuilt(card, state, device)
