"""The page of the files and outputs that programs read."""

from __future__ import annotations

from generator import device_records, run_records
from generator.fields import Record
from generator.markup import listed, page, paragraph
from peer.cli.commands.audit import _COLUMNS as AUDIT_COLUMNS

OPENING = (
    "These are the keys and columns that a program is likely to need. An upgrade may add more. "
    "Times are Unix seconds, except in a scenario, where they count from its "
    "start. Peers are named by their indices. A key that does not apply is null or absent."
)
STUDY_FILES = (
    "`simulate_topology` writes [its result's `rows` and `summary`](api.md#panmeshtopologyresult) "
    "as `rows.csv` and `summary.csv`. The summary also has `messages_lost` and `rounds_diverged`, "
    "summed over the peers. A report's `rounds.csv` has the means over peers and seeds of every "
    "round."
)
AUDIT_ENTRY = (
    f"An entry of [`peer audit`](security.md#the-audit) has the keys {listed(AUDIT_COLUMNS)}. "
    "Here times are dates in UTC, bytes are counted before encryption, and epsilon is the running "
    "total."
)
VERSIONS = "[Upgrading](../guides/upgrading.md#formats) has the version of each stored format."


def formats_page() -> str:
    """Return the page of formats. Raises IncompleteError."""
    blocks = [paragraph(OPENING), paragraph(VERSIONS)]
    for heading, parts in sections().items():
        blocks.append(f"## {heading}")
        for part in parts:
            blocks += part.blocks() if isinstance(part, Record) else [paragraph(part)]
    return page("Formats of files and JSON", blocks)


def sections() -> dict[str, list[Record | str]]:
    """Return the records and paragraphs of the page, by heading. Raises IncompleteError."""
    return {
        "Status": [
            device_records.status(),
            device_records.peer_status(),
            device_records.finding(),
            device_records.fit(),
        ],
        "Verdicts": [device_records.site_verdict(), device_records.verdict_counts()],
        "Groups": [device_records.grouping(), device_records.learn_together()],
        "`summary.json`": [run_records.summary()],
        "`metrics.jsonl`": [
            run_records.metrics_row(),
            run_records.learning_of_row(),
            run_records.topology_row(),
        ],
        "`model.json`": [device_records.model_card(), device_records.schema()],
        "`results.json`": [device_records.node_results(), device_records.peer_result()],
        "`peer rollback --json`": [device_records.kept_model()],
        "`peer audit --json`": [AUDIT_ENTRY],
        "Files of `simulate sites`": [
            run_records.sites_verdicts(),
            run_records.sites_groups(),
            run_records.sites_score(),
            run_records.sites_prediction(),
            "`sites.json` lists the `sites`, each with its `index`, `name` and `file`.",
        ],
        "Comparisons and studies": [
            run_records.comparison_row(),
            run_records.sweep_row(),
            STUDY_FILES,
        ],
    }
