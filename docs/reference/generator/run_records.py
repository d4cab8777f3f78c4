"""The JSON and CSV files that runs, comparisons and `simulate sites` write.

tests/docs/test_generated.py compares the keys that are typed here with those that are written.
"""

from __future__ import annotations

from generator.device_records import AS_IN_SUMMARY
from generator.fields import Record, record_of
from peer.metrics.learning import Learning
from peer.metrics.rows import MetricRow, TopologyRow
from simulations.running.study import Line


def summary() -> Record:
    """Return the record of summary.json."""
    meanings = {
        "method dataset n rounds seed": "what was run",
        "finished": "the number of peers that have reached the last round",
        "metric direction": "the main metric (accuracy if absent), and `max` or `min`",
        "score_mean score_worst": "its unweighted mean over the peers that have one, and the "
        "worst peer's",
        "score_over_samples": "the same with each test sample counted once. It exists for "
        "accuracy, loss, MAE and RMSE, but not for labels that are arrays, for language models, "
        "or under a coordinator",
        "accuracy_mean accuracy_worst": "from 0 to 1; null in regression",
        "metrics": "the means of all other metrics",
        "perplexity": "for text, exp of the mean loss",
        "precision recall clusters_found": "how well the peers have found their true clusters, "
        "and how many clusters they form",
        "bytes_moved": "the bytes of all models and sketches; with a coordinator, in both "
        "directions",
        "bytes_lost": "those that were sent and never arrived",
        "epsilon_most": "the largest epsilon that a peer has spent",
        "verdicts": "[the verdicts](#verdicts), counted",
        "by_app flower": "of a Flower app: `fair` or `optimistic`; and its configs, without texts "
        "whose name has a word such as `token` or `password`",
        "wall_s virtual_s real_s": "the seconds that it took here, and in a scenario's virtual or "
        "real time",
        "overrun_s": "the seconds by which real peers trained more slowly than their `speed`",
        "accuracy_honest_mean accuracy_honest_worst": "of a scenario's peers that do not attack",
        "common_mean common_worst": "the main metric on the common test set",
        "consensus_distance consensus_distances": "the root mean square distance of the models "
        "from their mean, in the last round and in each",
        "spectral_gap": "that of [the graph](experiments.md#graphs)",
    }
    unlisted = (
        "partition options bytes_sent bytes_received wire_sent wire_received loss_mean peers late "
        "missing diverged_rounds diverged_peers diverged_at untrained_peers version format "
        "scenario products compute graph"
    )
    opening = "A run's summary has each peer at its last round. Scores leave attackers out."
    return Record(opening, meanings, unlisted)


def metrics_row() -> Record:
    """Return the record of a line of metrics.jsonl."""
    return record_of(
        MetricRow,
        "There is a line for each peer and round. If a round was repeated after a restart, its "
        "last line counts. A peer's *bag* is the peers that it takes for its own cluster.",
        remarks={"notes": "`caught_up_with` names a peer whose model it has taken over"},
        unlisted="exchanges overall scored_samples late missing",
    )


def learning_of_row() -> Record:
    """Return the record of a row's `learning`."""
    opening = "Its `learning` has these keys. Stacked models and the virtual network record none."
    return record_of(Learning, opening)


def topology_row() -> Record:
    """Return the record of a line of topology.jsonl."""
    opening = "`topology.jsonl` has such lines, too:"
    return record_of(TopologyRow, opening, added={"t index cluster": "as above"})


def comparison_row() -> Record:
    """Return the record of a row of comparison.csv."""
    opening = (
        "`comparison.csv` has a row for each method and setting. With `--attack`, all figures are "
        "of the honest peers."
    )
    added = {"method metric": "the method, and the main metric unless that is accuracy"}
    return record_of(Line, opening, added=added, unlisted="labels variant runs headline")


def sweep_row() -> Record:
    """Return the record of a row of sweep.csv."""
    summary_keys = (
        "metric score_mean score_worst score_over_samples accuracy_mean accuracy_worst precision "
        "recall virtual_s wall_s common_mean common_worst consensus_distance spectral_gap by_app"
    )
    meanings = {
        "run": "its folder",
        summary_keys: AS_IN_SUMMARY,
        "bytes_received": "the bytes of all models and sketches that the peers have received",
        "below_local remark": "as in a comparison",
    }
    return Record("`sweep.csv` has a row for each run, with the varied keys and these:", meanings)


def sites_verdicts() -> Record:
    """Return the record of verdicts.json."""
    meanings = {
        "seed metric": "the first seed, and the main metric",
        "recommended": "the method [to take to devices](../guides/sites.md#compare-settings),"
        " or null",
        "methods": "by method, its [`verdicts`](#verdicts) and the verdicts of its `sites`. Each "
        "of these also has the name of its `site`, and the `pooled_error` of a model that has "
        "learned from all sites' rows",
    }
    return Record("`verdicts.json` has:", meanings, "version")


def sites_groups() -> Record:
    """Return the record of groups.json, without the keys that it shares with status."""
    meanings = {
        "seed": "the first seed",
        "groups": "lists of site names; one list of all if no groups were found, and no list if "
        "nobody could look",
        "answer": "null if there was no search with the common models",
    }
    opening = "`groups.json` has [the keys of status](#groups), and:"
    return Record(opening, meanings, "version")


def sites_score() -> Record:
    """Return the record of a row of scores.csv, without its metrics."""
    meanings = {
        "method seed site": "what the row is about",
        "train test": "the site's numbers of rows",
        "chosen": "which of several models the site has taken, if it takes one",
    }
    return Record("`scores.csv` has a column for each metric, and:", meanings)


def sites_prediction() -> Record:
    """Return the record of a row of predictions.csv."""
    meanings = {
        "method seed site prediction": "who has predicted what",
        "row": "the file's data row, counted from 0 with the unlabelled ones; or an image's path",
    }
    return Record("`predictions.csv` has every test row:", meanings)
