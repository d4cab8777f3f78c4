"""The page of the limits of size. Each value is read from the constant that enforces it."""

from __future__ import annotations

import csv
import math
from pkgutil import resolve_name
from typing import NamedTuple

from generator.markup import page, paragraph, table

BYTES = "bytes"
BYTE_UNITS = {"GiB": 2**30, "MiB": 2**20, "KiB": 2**10, "MB": 10**6, "kB": 10**3}


class Limit(NamedTuple):
    """A limit of size, and a sentence that tells users what it bounds."""

    source: str | int
    """The product's constant as MODULE:NAME, or a value that is computed from such constants."""
    unit: str
    sentence: str


def constant(path: str) -> int:
    """Return the value of the constant MODULE:NAME."""
    return int(resolve_name(path))


def columns_of_uncounted_file() -> int:
    """Return how many columns a statistical file may have if it does not state its rows."""
    assumed_rows = constant("peer.tables.files.formats.statistical:_UNKNOWN_ROWS")
    return constant("peer.tables.files.options:MAX_OBJECT_CELLS") // assumed_rows


def shuffled_columns() -> int:
    """Return the columns of the widest table whose report tells how much each one matters."""
    module = "peer.views.report.tables.importance"
    fewest_shuffled_rows = constant(f"{module}:REPEATS") * constant(f"{module}:LEAST_ROWS")
    return math.isqrt(constant(f"{module}:MOST_CELLS") // fewest_shuffled_rows)


LIMITS = {
    "Models and your code": (
        Limit(
            "peer.compute.factories:MOST_WEIGHTS",
            "weights",
            "The trained weights of a model. Frozen ones do not count.",
        ),
        Limit("bootstrap.coordinator.service:MAX_VALUES", "values", "A model under a coordinator."),
        Limit(
            "peer.learning.learner:TRAINED_TWICE",
            "values",
            "Without an ensemble, a larger model is compared with training alone only if the "
            "plan says `final.verdict = true`.",
        ),
        Limit(
            "peer.learning.training.own_step.attributes:MOST_BYTES",
            BYTES,
            "The attributes that your training step sets on the module, and that are kept.",
        ),
        Limit(
            "peer.learning.measured.measure:MOST_NUMBERS",
            "numbers",
            "Further ones that `evaluate` returns are not reported.",
        ),
        Limit(
            "peer.learning.flower.replies:MOST_METRICS",
            "numbers",
            "Further metrics in a reply of a Flower app are not reported.",
        ),
        Limit(
            "peer.base.flower_files:MOST_BYTES",
            BYTES,
            "A Flower app's finished runs are not repeated when a larger YAML, JSON or TOML "
            "file of it changes.",
        ),
        Limit(
            "peer.base.dry.mirror:MOST_BYTES",
            BYTES,
            "The files that are copied for a dry run. Further ones are linked, unless they are "
            "Python files.",
        ),
        Limit(
            "peer.base.dry.mirror:MOST_ENTRIES",
            "entries",
            "The folders that are copied for a dry run. Further ones are linked.",
        ),
        Limit("peer.export.serving.json_server:MOST_BYTES", BYTES, "A request to `peer serve`."),
    ),
    "Table files": (
        Limit(
            "peer.tables.files.options:MAX_BYTES",
            BYTES,
            "A file, unpacked. It is read into memory, and must not be rewritten meanwhile.",
        ),
        Limit("peer.plan.tables.data:MAX_COLUMNS", "columns", "A table."),
        Limit(
            "peer.tables.files.options:MAX_CELLS",
            "cells",
            "A table. Each cell takes 8 bytes of memory.",
        ),
        Limit(
            "peer.tables.encoding.inputs:MAX_VALUES",
            "values",
            "The model's inputs that are made of a table.",
        ),
        Limit(
            "peer.tables.files.options:MAX_OBJECT_CELLS",
            "cells",
            "A file of SPSS, Stata, SAS or JSON lines. Each cell takes about 40 bytes while it "
            "is read.",
        ),
        Limit(
            columns_of_uncounted_file(),
            "columns",
            "A file that does not count its rows: xpt, por and some sav.",
        ),
        Limit("peer.tables.files.options:MAX_LINE", BYTES, "A line."),
        Limit(csv.field_size_limit(), "characters", "A cell of delimited text."),
        Limit("peer.tables.files.options:MAX_WORKBOOK_BYTES", BYTES, "A workbook, unpacked."),
        Limit(
            "peer.tables.files.options:MAX_SHEET_CELLS",
            "cells",
            "The rectangle from A1 around a sheet's values.",
        ),
        Limit(
            "peer.tables.files.rules:MAX_RULES",
            "rules",
            "An option that mends a table, such as `#recode`.",
        ),
        Limit(
            "peer.tables.checks.notes:MOST_COLUMNS",
            "columns",
            "Further columns get no notes on their data.",
        ),
        Limit(
            "peer.tables.checks.notes:SAMPLE",
            "rows",
            "The notes look for faults in a sample of this size.",
        ),
    ),
    "Other data": (
        Limit("peer.data.dataset.classes:MAX_CLASSES", "classes", "A label."),
        Limit(
            "peer.data.sources.torch_data.loaders:MOST_SAMPLES",
            "samples",
            "An IterableDataset, which is copied to disk once.",
        ),
        Limit("peer.data.sources.texts:MAX_BYTES", BYTES, "The file of `text:FILE`."),
        Limit("peer.data.sources.images:MAX_PIXELS", "pixels", "An image."),
        Limit(
            "peer.data.pretrained.feature_cache:MOST_BYTES",
            BYTES,
            "The cached features of pretrained models.",
        ),
    ),
    "Models of tables": (
        Limit(
            "peer.data.encoding.summary:MOST_CATEGORIES",
            "categories",
            "The categories of a column that become inputs. Rarer ones are all zeros.",
        ),
        Limit(
            "peer.data.encoding.votes:MOST_ADAPTED",
            "columns",
            "The inputs of a wider table are not adapted to its data, as by logarithms.",
        ),
        Limit(
            "peer.data.encoding.own:WIDEST",
            "inputs",
            "A wider table gets no linear model, no trees, and no `epsilon`.",
        ),
        Limit(
            "peer.tables.common.common:MOST_WEIGHTS",
            "weights",
            "With more inputs times classes, there are no *common models*, which are those that "
            "all sites fit together.",
        ),
        Limit(
            "peer.tables.common.common:MOST_CLASSES",
            "classes",
            "With more, there are no common trees.",
        ),
        Limit(
            "peer.tables.common.common:MOST_CLASSES_ADAPTED",
            "classes",
            "An adaptive plan without `epsilon` has common trees up to this number.",
        ),
        Limit(
            "peer.tables.common.site.limits:_MOST_ROWS",
            "rows",
            "What a site gives to the common models. A table of about a hundred inputs or more "
            "gives fewer, and a warning says how many.",
        ),
        Limit(
            "peer.metrics.groups:MOST_SITES",
            "sites",
            "More sites are tested for differences, but not divided into groups.",
        ),
        Limit("peer.metrics.groups:MOST_GROUPS", "groups", "They are never divided into more."),
        Limit(
            "peer.tables.common.groups.fit:MOST_LEAF_VALUES",
            "groups times classes",
            "With more, the groups get no trees. Two classes count as one.",
        ),
    ),
    "Federations": (
        Limit(
            "peer.plan.keys:OPEN_PLACES", "devices", "A federation that devices join at any time."
        ),
        Limit("peer.plan.tables.common:MAX_PEERS", "peers", "A plan with a fixed `n`."),
        Limit(
            "peer.masking.requests:MOST_MEMBERS",
            "members",
            "Secure aggregation, and so the common models.",
        ),
        Limit(
            "peer.network.wire.fields:MAX_PLAN",
            BYTES,
            "A plan that is sent to peers. That is enough for an `[encoding]` of about 300 "
            "columns.",
        ),
        Limit(
            "peer.network.wire.fields:MAX_SHARED",
            BYTES,
            "The summary of a site's table, from which the sites agree on the inputs.",
        ),
        Limit("peer.network.wire.fields:MAX_HEADER", BYTES, "The header of a message."),
        Limit("peer.network.reach.relay:RelayLimits.sessions", "sessions", "A relay."),
        Limit(
            "peer.network.reach.relay:RelayLimits.sessions_per_member",
            "sessions",
            "One member at a relay.",
        ),
    ),
    "Files of settings": (
        Limit(
            "peer.base.files.user_files:MAX_BYTES",
            BYTES,
            "A plan, a `--config` file, a Flower app's `pyproject.toml` or config, or a JSON "
            "file of a pretrained model.",
        ),
        Limit("peer.network.security.membership_file:MAX_FILE", BYTES, "A federation file."),
        Limit("simulations.scenarios.spec.scenario:MAX_BYTES", BYTES, "A scenario."),
        Limit("peer.storage.run_directory:MAX_JSON_BYTES", BYTES, "A run's `summary.json`."),
        Limit(
            "peer.base.files.user_files:MAX_DEPTH",
            "levels",
            "The nesting of tables and lists in these files.",
        ),
        Limit(
            "peer.base.files.secrets:MAX_SECRET",
            BYTES,
            "The file of a secret, a password or a token.",
        ),
        Limit(
            "peer.network.security.ticket:MAX_TICKET_FILE",
            BYTES,
            "The start of a file, in which its ticket must stand.",
        ),
    ),
    "Requirements of a container": (
        Limit(
            "bootstrap.containers.requirements:MOST_FILES",
            "files",
            "The requirements, with those that `-r` and `-c` name.",
        ),
        Limit("bootstrap.containers.requirements:MOST_BYTES", BYTES, "These files together."),
        Limit(
            "bootstrap.containers.requirements:MOST_LINES",
            "lines",
            "These files together, without comments and continued lines.",
        ),
        Limit(
            "bootstrap.containers.requirements:LONGEST",
            "characters",
            "One requirement, without its hashes.",
        ),
        Limit(
            "bootstrap.containers.requirements:MOST_BRACKETS",
            "pairs",
            "The round brackets in one requirement.",
        ),
    ),
    "Simulations": (
        Limit("peer.tables.loading.table_data:MAX_SITES", "sites", "`simulate sites`."),
        Limit(
            "simulations.experiments.sites.table_sites:MOST_CLASSES",
            "classes",
            "The label of `simulate sites`.",
        ),
        Limit(
            "simulations.experiments.sites.alike:MOST_SITES",
            "sites",
            "With more, `simulate sites` does not compare the sites' networks to find groups.",
        ),
        Limit("simulations.running.study:MAX_CELLS", "runs", "A comparison or a sweep."),
        Limit(
            "simulations.running.run:MAX_MODELS",
            "peers",
            "A larger run keeps its models only with `--models`.",
        ),
        Limit(
            "simulations.running.ray_files:MOST_BYTES",
            BYTES,
            "The folder that Ray's nodes get. Of a larger one, they get only the imported modules.",
        ),
        Limit("simulations.running.ray_files:MOST_FILES", "files", "The same folder."),
        Limit(
            "peer.network.wire.named_arrays:MOST_ARRAYS",
            "arrays",
            "A message of your own `Algorithm`.",
        ),
        Limit(
            "peer.network.wire.named_arrays:_BYTES_A_WEIGHT",
            "bytes a weight",
            "Such a message, by the weights of the model.",
        ),
        Limit(
            "peer.network.wire.named_arrays:_SPARE_BYTES",
            BYTES,
            "What such a message may have beyond that.",
        ),
    ),
    "Graphs and traces": (
        Limit(
            "simulations.scenarios.spec.cells:MAX_FILE",
            BYTES,
            "The file of a graph or a trace. Millions of lines take minutes.",
        ),
        Limit(
            "simulations.scenarios.spec.cells:MAX_LINE",
            "characters",
            "A line of it. A node of an adjacency list may have several lines.",
        ),
        Limit(
            "peer.plan.tables.common:MAX_PEERS",
            "nodes",
            "A graph whose file sets `n`. Otherwise it may have `n` nodes.",
        ),
        Limit(
            "simulations.scenarios.spec.cells:MOST_COLUMNS",
            "cells",
            "The headings that are read of a trace, and what a row of a matrix or an edge list "
            "may have beyond `n` cells.",
        ),
        Limit(
            "simulations.scenarios.spec.matrices:MOST_ENTRIES",
            "entries",
            "The entries other than 0 of a matrix, also from Python.",
        ),
        Limit("simulations.scenarios.spec.traces:MOST_INTERVALS", "intervals", "A trace."),
        Limit(
            "simulations.scenarios.spectral_gap:MOST_PEERS",
            "peers",
            "If more reach each other, the spectral gap is not computed.",
        ),
    ),
    "Reports and records": (
        Limit(
            "peer.views.report.page:MOST_ROWS", "rows", "The test rows that a site's report scores."
        ),
        Limit(
            "peer.views.report.tables.importance:MOST_ROWS",
            "rows",
            "Those that it shuffles to see which columns matter.",
        ),
        Limit(shuffled_columns(), "columns", "Of a wider table, it shuffles none."),
        Limit(
            "peer.views.web.intervals:LISTED",
            "sites",
            "The intervals that a federation's report draws.",
        ),
        Limit(
            "peer.observing.federation_log:EVENTS",
            "events",
            "What an observer, such as `peer watch`, keeps.",
        ),
        Limit("peer.observing.federation_log:KEPT", "rows", "The scores that an observer keeps."),
        Limit(
            2 * constant("peer.storage.runs.writer:KEPT_ROUNDS"),
            "rounds",
            "The logs of a peer whose rounds go on. It then drops the older half.",
        ),
        Limit(
            "peer.base.audit:KEPT",
            "messages",
            "Those with an entry of their own in `peer audit`. Older ones become totals.",
        ),
        Limit(
            "peer.storage.kept_models:MOST_KEPT",
            "models",
            "The newest ones, which `peer rollback` can go back to.",
        ),
    ),
}
"""The limits by the heading of their section."""


def limits_page() -> str:
    """Return the page of the limits of size."""
    opening = paragraph(
        "panmesh refuses what is larger than these limits, unless the row says what it does "
        "instead. The keys of [a plan](plan.md) and of [a scenario](scenario.md) have their own "
        "ranges. [Performance](performance.md#what-to-allow) says how much memory and disk to "
        "allow."
    )
    blocks = [opening]
    for heading, limits in LIMITS.items():
        rows = [(amount(limit), limit.sentence) for limit in limits]
        blocks += [f"## {heading}", table(("at most", "what"), rows)]
    return page("Limits of size", blocks)


def amount(limit: Limit) -> str:
    """Return a limit's value with its unit, such as 16 MiB or 1,000 sites."""
    value = constant(limit.source) if isinstance(limit.source, str) else limit.source
    if limit.unit == BYTES:
        for unit, size in BYTE_UNITS.items():
            if value % size == 0 and value // size < 1000:
                return f"{value // size} {unit}"
    return f"{value:,} {limit.unit}"
