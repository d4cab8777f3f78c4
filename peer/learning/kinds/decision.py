"""Decides, once for a call or a start, whose measure counts where the user has given none."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.base.logs import warn_once
from peer.base.sources import BY_MODULE, LOGGED, UNMEASURED, Sources
from peer.data.dataset.calling import asking_for_evaluate

if TYPE_CHECKING:
    from peer.data.dataset.card import ModelCard


def with_measure(
    sources: Sources,
    *,
    metric: str | None = None,
    device: str = "cpu",
    card: ModelCard | None = None,
    names_metric: bool = False,
) -> Sources:
    """Return the sources with the `evaluate`, and the step, that the user's code implies.

    `metric` is the one that the user or the plan has named. A state that has a `card` keeps its
    path. A caller that `names_metric` still makes the plan, by `own_methods.deciding_number`.
    Sources that need neither come back as they are. Raises UserError.
    """
    keeps_guess = card is not None and not card.is_opaque
    if not sources.has_own_module or sources.is_opaque or keeps_guess:
        return sources
    # These import torch.
    from peer.compute.lightning.datamodules import is_datamodule
    from peer.learning.kinds import own_methods
    from peer.learning.kinds.guess import why_opaque

    module = own_methods.module_with_methods(sources)
    if module is None and sources.step is None:
        return sources
    with_step = sources.changed(step=BY_MODULE) if sources.step is None else sources
    sites = {} if module is None else own_methods.sites_with_loaders(sources, device)
    if sources.evaluate is not None:
        return with_step if sites or card is not None else sources
    if sites and own_methods.validation_decides(
        sources, module, sites, metric=metric, device=device, names_metric=names_metric
    ):
        return with_step.changed(evaluate=LOGGED)
    if card is not None:
        reason = "only your own code has called this state's module"
    elif any(map(is_datamodule, sites.values())):
        reason = "its data are a DataModule, and it has no validation_step"
    else:
        reason = why_opaque(sources, device)
    if not reason:
        return sources
    warn_once(asking_for_evaluate(reason))
    return with_step.changed(evaluate=UNMEASURED)
