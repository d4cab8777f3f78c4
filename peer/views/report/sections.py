"""What a kind of data adds to a site's report."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import to_inputs
from peer.export.held_out import HeldOut
from peer.export.model import LearnedModel
from peer.plan import Plan


@dataclass(frozen=True)
class Sections:
    """The plain kind, whose samples have no other form than their inputs. It adds no section.

    `rows` [m] are places among the test samples that were `found`. Each section is returned under
    the name that the page's template has for it.
    """

    model: LearnedModel
    found: HeldOut
    plan: Plan

    def inputs(self, rows: Array) -> Array:
        """Return some test samples as the model takes them, [m, *shape]."""
        dataset = self.found.dataset
        return to_inputs(dataset.test_x[rows], dataset.scale)

    def units(self) -> Array | None:
        """Return the subject of each test sample, if that is known."""
        return self.found.dataset.test_unit

    def of_training(self, folder: Path) -> dict[str, Any]:  # noqa: ARG002
        """Return the sections on the training samples of the state in a `folder`."""
        return {}

    def of_reliance(self, rows: Array, y: Array, positive: Any) -> dict[str, Any]:  # noqa: ARG002
        """Return the sections on what the model relies on. y [m] are the labels of the `rows`, and
        `positive` is the second class, if there are classes."""
        return {}
