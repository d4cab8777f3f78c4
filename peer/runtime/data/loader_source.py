"""The data of a live peer whose step and `evaluate` are the user's: loaders, whose samples
are read only to tell whether they have changed.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from contextlib import suppress

from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard
from peer.data.loading.reading import takes_changes
from peer.data.sources.growth import note_glance
from peer.errors import UserError
from peer.learning.opaque.loaders import IN_USE, Loaders, check_all_sites, length_of, site_loaders
from peer.learning.task_check import check_measured_plan
from peer.plan import Plan
from peer.runtime.data.data_source import DataSource, blaming_data
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.owner.known_table import Size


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
        # These import torch.
        from peer.learning.opaque.counting import samples_in
        from peer.learning.training.own_step.step import check_plan_for_step
        from peer.runtime.data.loader_sides import without_trained

        plan, sources = self._plan, self._settings.sources
        check_measured_plan(plan, sources)
        check_plan_for_step(plan)
        with blaming_data():
            loaders = site_loaders(sources, plan, index)
        if not self.is_own:
            check_all_sites(sources, plan)
            return
        note_glance(sources, loaders)
        lengths = (samples_in(loader) or length_of(loader) or 0 for loader in loaders)
        self._check_size("data", Size(rows=sum(lengths)))
        if takes_changes(plan) and not self._is_trial and IN_USE not in sources.scans:
            with blaming_data():
                sources.scans[IN_USE], sides = without_trained(loaders, self._state.sides())
            self._state.keep_sides(sides)
        if self._on_table is not None:
            self._on_table(plan, lambda: None)

    def read_by(self, index: int, card: ModelCard) -> None:  # noqa: ARG002
        """Do as `read` does: no card has a say in it."""
        self.read_alone(index)

    def fits(self, index: int, card: ModelCard) -> bool:  # noqa: ARG002
        """Tell whether the user's function gives loaders."""
        with suppress(UserError):
            return bool(loaders_now(self._settings.sources, self._plan, index))
        return False


def kind_of_source(settings: PeerSettings) -> Callable[..., DataSource]:
    """Return the class that reads the data of some settings."""
    return LoaderSource if settings.sources.is_opaque else DataSource


def loaders_now(sources: Sources, plan: Plan, index: int) -> Loaders:
    """Return the loaders that the data function gives if it is called anew. Raises UserError."""
    return site_loaders(copy.copy(sources), plan, index)  # a copy has no scans
