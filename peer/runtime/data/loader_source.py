"""The data of a live peer whose step and `evaluate` are the user's: loaders, which nobody else
iterates. Their lengths are all that is known of them.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from peer.base.rng import GLOBAL_RNG
from peer.base.sources import Sources, is_object
from peer.data.dataset.card import ModelCard
from peer.errors import UserError
from peer.learning.opaque.loaders import Loaders, check_all_sites, length_of, site_loaders
from peer.learning.task_check import check_measured_plan
from peer.plan import Plan
from peer.runtime.data.data_source import DataSource, blaming_data
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.owner.known_table import Size

_LENGTHS: Final = "lengths of loaders"
"""The key in `Sources.scans` of the lengths that the loaders had at their last reading."""


class LoaderSource(DataSource):
    """A `DataSource` without a data set, for sources that are opaque. The learner gets the loaders
    of the last reading from `site_loaders`.

    No column, class or statistic of them leaves, so there is nothing for an owner to agree to.
    """

    def read(self, index: int, checkpoint: Checkpoint | None) -> None:  # noqa: ARG002
        """Get the loaders. Raises UserError, also for a plan that the user's code cannot follow."""
        self.read_alone(index)

    def read_alone(self, index: int) -> None:
        """Do as `read` does."""
        from peer.learning.training.own_step.step import check_plan_for_step

        plan, sources = self._plan, self._settings.sources
        check_measured_plan(plan, sources)
        check_plan_for_step(plan)
        with blaming_data():
            loaders = site_loaders(sources, plan, index)
        if not self.is_own:
            check_all_sites(sources, plan)
            return
        lengths = sources.scans[_LENGTHS] = _lengths_of(loaders)
        self._check_size("data", Size(rows=sum(length or 0 for length in lengths)))
        if self._on_table is not None:
            self._on_table(plan, lambda: None)

    def read_by(self, index: int, card: ModelCard) -> None:  # noqa: ARG002
        """Do as `read` does: no card has a say in it."""
        self.read_alone(index)

    def fits(self, index: int, card: ModelCard) -> bool:  # noqa: ARG002
        """Tell whether the user's function gives loaders."""
        return _lengths_now(self._settings.sources, self._plan, index) is not None


def kind_of_source(settings: PeerSettings) -> Callable[..., DataSource]:
    """Return the class that reads the data of some settings."""
    return LoaderSource if settings.sources.is_opaque else DataSource


def has_other_lengths(sources: Sources, plan: Plan, index: int) -> bool:
    """Call the data function anew, and tell whether its loaders have other lengths than at the last
    reading. Both a new failure and its end count as a change.

    Loaders of the same lengths are not taken: a function that splits at random would bring test
    samples into the training.
    """
    before: tuple[int | None, ...] | None = sources.scans.get(_LENGTHS)
    return _lengths_now(sources, plan, index) != before


def _lengths_now(sources: Sources, plan: Plan, index: int) -> tuple[int | None, ...] | None:
    if callable(sources.data) or not is_object(sources.data):
        sources = copy.copy(sources)  # it has no scans, which hold the function's last result
    # The function may seed a global generator, by which another peer of this process trains.
    with GLOBAL_RNG, suppress(UserError):
        return _lengths_of(site_loaders(sources, plan, index))
    return None


def _lengths_of(loaders: Loaders) -> tuple[int | None, ...]:
    from peer.learning.opaque.counting import samples_in  # it imports torch

    return tuple(samples_in(loader) or length_of(loader) for loader in loaders)
