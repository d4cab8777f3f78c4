"""Puts tables and masked sums at the disposal of the rest, which imports neither.

This is the only file below the commands and views that names `peer.tables` and `peer.masking`.
Every program loads it, so each function imports its part only when it is called. Its return type
is the interface that the part implements.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.base.parts import offer

if TYPE_CHECKING:
    from collections.abc import Callable

    from peer.data.dataset.card import ModelCard
    from peer.data.loading.kinds import TableReader
    from peer.export.inputs.kind import InputKind
    from peer.export.inputs.table_tools import TableTools
    from peer.learning.blend.estimator import StoredEstimators
    from peer.learning.blend.progress import CommonModels
    from peer.learning.blend.registry import WarnOfLimits
    from peer.learning.blend.weighing.site_candidates import SiteCandidates
    from peer.runtime.start.drivers import MakeFits, MakeMeans
    from peer.runtime.start.preparation import MakeAgreement

# A kind of data: it is read, summarised and encoded.


def _tables() -> TableReader:
    from peer.tables.loading.kind import RawTables

    return RawTables


# Its inputs to predict, and what a model offers for them.


def _table_kind() -> Callable[[ModelCard], InputKind]:
    from peer.tables.export.kinds import table_kind

    return table_kind


def _table_tools() -> TableTools:
    from peer.tables.export.tools import Tools

    return Tools()


# Candidates of the blend.


def _candidates_with_estimators() -> type[SiteCandidates]:
    from peer.tables.models.candidates import TableCandidates

    return TableCandidates


def _candidates_from_sums() -> type[SiteCandidates]:
    from peer.tables.common.site.candidates import SummedCandidates

    return SummedCandidates


def _limits_of_sums() -> WarnOfLimits:
    from peer.tables.common.site.limits import warn_of_limits

    return warn_of_limits


def _stored_estimators() -> StoredEstimators:
    from peer.tables.models import estimators

    return estimators


def _common_models() -> type[CommonModels]:
    from peer.tables.common.common import Common

    return Common


# Services beside the rounds.


def _service_of_fits() -> MakeFits:
    from peer.tables.common.live.service import LiveSums

    return LiveSums


def _service_of_means() -> MakeMeans:
    from peer.masking.live.means import MaskedMeans

    return MaskedMeans


def _masked_agreement() -> MakeAgreement:
    from peer.masking.live.scales import MaskedAgreement

    return MaskedAgreement


def offer_parts() -> None:
    """Let `peer.base.parts.part` find the parts above."""
    offer(
        {
            # A kind of data.
            "tables": _tables,
            # Its inputs to predict.
            "table kind": _table_kind,
            "table tools": _table_tools,
            # Candidates of the blend.
            "candidates with estimators": _candidates_with_estimators,
            "candidates from sums": _candidates_from_sums,
            "limits of sums": _limits_of_sums,
            "stored estimators": _stored_estimators,
            "common models": _common_models,
            # Services.
            "service of fits": _service_of_fits,
            "service of means": _service_of_means,
            "masked agreement": _masked_agreement,
        }
    )
