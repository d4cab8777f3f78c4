"""The JSON that devices and bootstrap nodes write: status, verdicts, groups and models.

tests/docs/test_generated.py compares the keys that are typed here with those that are written.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import get_args

from bootstrap.registry.results import PeerResult, _Saved
from generator.fields import Record, record_of
from generator.markup import listed
from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import Schema
from peer.metrics.bag_groups import BagGroups
from peer.metrics.groups import Answer
from peer.metrics.verdict import Verdict
from peer.network.wire.conditions import ToldFit
from peer.observing.findings import Finding
from peer.storage.kept_models import KeptModel

AS_IN_SUMMARY = "as in [a summary](#summaryjson)"


def one_of(values: Iterable[str]) -> str:
    """Return the values that a key can have, as code."""
    *others, last = values
    return f"{listed(others)} or `{last}`"


def status() -> Record:
    """Return the record of `status --json`."""
    meanings = {
        "healthy": "whether there is no fault",
        "trouble": "why the bootstrap node could not be asked, if so",
        "round finished": "the federation's round, and whether it has ended",
        "findings fits peers": "lists, which are described below",
        "metric direction score_mean score_worst": AS_IN_SUMMARY,
        "verdicts": "[the verdicts](#verdicts) of all sites, counted",
        "overall": 'with `share = "sums"`, the verdict over all sites, in place of `verdicts`; it '
        "has the keys of their `federation`",
        "grouping learn_together": "[the groups](#groups), if there was a search for them",
    }
    unlisted = (
        "name method n rounds open_rounds pace states accuracy_mean accuracy_worst wire_sent "
        "wire_received"
    )
    return Record("`peer status --json` and `bootstrap status --json` print:", meanings, unlisted)


def peer_status() -> Record:
    """Return the record of one peer in `status --json`."""
    meanings = {
        "index name": "who it is",
        "state ending": "[whether it runs, and how it has ended](status.md#states)",
        "score verdict": "its main metric, and [its verdict](#verdicts)",
        "wrong": "its fault in words, if it has one",
        "notices fit": "what it last told of its waiting, and of its common models",
    }
    unlisted = (
        "since path partners site cluster accuracy balanced_accuracy loss precision recall "
        "bag_size wire_sent wire_received t verdict_round module is_copy code"
    )
    return Record("Each of the `peers` has:", meanings, unlisted)


def finding() -> Record:
    """Return the record of something that status has noticed."""
    opening = "A *finding* is [something that status has noticed](status.md#findings). It has:"
    return record_of(Finding, opening)


def fit() -> Record:
    """Return the record of one fit of the common models in `status --json`."""
    return record_of(
        ToldFit,
        "`fits` lists the *common models*, which all sites fit together, newest first:",
        added={"held_by": "the peers that have these models"},
        unlisted="grouping differing place",
    )


def site_verdict() -> Record:
    """Return the record of one site's verdict."""
    added = {
        "outcome": '`gain`, `loss`, `unclear` or `too few rows`. "No gain" is stored as one of '
        "the last two. With `evaluate`, the last means that there is no interval",
        "measured_by": "`evaluate` if your function decides, by `interval` and without an `error`; "
        "`nothing` if no score does",
        "augmented": "set if your training step augments its inputs, and the task's score decides",
        "difference": "`federated` - `alone`",
        "rows_needed": "the test rows that a clear verdict would take; null without an estimate",
        "own_only": "whether all of the ensemble's weight is on the site's own models",
        "learned_with": "the peers that it last chose or averaged with, but for those that share "
        "only the network's body. They may be chance; only [groups](#groups) say who is alike",
    }
    remarks = {
        "rows": "0 if your loader does not tell it",
        "error": "it has their `measure`, and `federated`, `alone`, `difference` and `interval`. "
        "`change` and `change_interval` are the last two as shares of `alone`",
        "metrics": "of two classes, `sensitivity`, `specificity` and `auc`",
        "warnings": "the kinds are `constant`, `baseline`, `one-class`, `at-chance`, `kept-model` "
        "and `step-fails`",
        "flaw": "it is `not-finite`",
        "by_app": "otherwise fair. Its `measured_by` is `evaluate`",
    }
    opening = (
        "A site's [*verdict*](../guides/verdict.md) says whether joining has paid, in the main "
        "metric. It stands in `status --json`, `verdicts.json` and `--log json`:"
    )
    return record_of(Verdict, opening, added=added, remarks=remarks, unlisted="own_parts")


def verdict_counts() -> Record:
    """Return the record under the key `verdicts`."""
    meanings = {
        "federation": "the verdict over all sites; null with fewer than two. It has an `outcome`, "
        "the number of `sites`, and the figures of `error` above, for errors divided by their "
        "scale. If its `measured_by` is `evaluate`, the figures are of your metric, `maximise` has "
        "its direction, and both changes are null. If that is `nothing`, all figures are null",
        "peers gain loss unclear too_few_rows": "the number of verdicts, and of each outcome",
        "no_gain own_only warned": 'how many read "no gain", have only own models, and have a '
        "warning about their answers",
        "kept_model step_fails": "how many have these warnings; absent if 0",
        "by_evaluate without_interval unmeasured": "how many go by your `evaluate`, get no "
        "interval from it, and go by nothing; absent if 0",
        "optimistic": "how many have this `by_app`; absent if 0",
        "federated_mean alone_mean": "the means of the main metric",
        "networks": "the `mean` of the single networks' main metric, and how many are made "
        "`without_federation`; absent without them",
        "from_sums": "the mean weight of the common models and those of groups; absent if 0",
    }
    return Record("The key `verdicts` of status and of a summary has:", meanings)


def grouping() -> Record:
    """Return the record of the search for groups by secure aggregation."""
    meanings = {
        "answer": f"[how the search has ended](methods.md#groups-of-sites): "
        f"{one_of(get_args(Answer))}",
        "z": "the statistic of the test whether the sites differ",
        "groups": "the sites of each group",
        "errors": "each group's held-out error, as a share of that with the common models",
        "columns": "the columns whose effects differ most",
        "effects": "the groups' `slopes` for each such `column`, and perhaps a `category` and "
        "`of_class`, counted from 0",
        "like_nobody": "the sites that their own models fit clearly better",
    }
    opening = (
        "`grouping` has the groups that were found with the common models. Under "
        '`share = "sums"`, the bootstrap node does not get the last two keys.'
    )
    return Record(opening, meanings)


def learn_together() -> Record:
    """Return the record of the groups that peers form by their choice of neighbours."""
    opening = "Groups that peers form by choosing their neighbours are under `learn_together`:"
    return record_of(BagGroups, opening)


def model_card() -> Record:
    """Return the record of model.json."""
    return record_of(
        ModelCard,
        "This *model card* lies in a peer's state directory, and [exports](models.md#exports) "
        "have it in their metadata.",
        added={"calling": "how your own module is called, as its dry run has found"},
        unlisted="format seed statistics site dialect fields lacking reads_by_position "
        "has_plain_split is_opaque own code",
    )


def schema() -> Record:
    """Return the record under the key `schema` of model.json."""
    return record_of(Schema, "Its `schema` has:", unlisted="encoding base is_ragged keeps_unit")


def kept_model() -> Record:
    """Return the record of one model in `peer rollback --json`."""
    opening = "This prints the number of the `pinned` model or null, and the `models`. Each has:"
    return record_of(KeptModel, opening)


def node_results() -> Record:
    """Return the record of results.json."""
    shared_keys = (
        "method dataset n rounds finished accuracy_mean accuracy_worst precision metric direction "
        "score_mean score_worst"
    )
    return record_of(
        _Saved,
        "A bootstrap node writes this file into its state directory.",
        added={shared_keys: f"{AS_IN_SUMMARY}, of the peers that have finished"},
        unlisted="format checksum until rolling",
    )


def peer_result() -> Record:
    """Return the record of one peer in results.json."""
    return record_of(PeerResult, "A peer's result has:")
