"""Live peers against the exact laboratory: `simulate run` of one plan by both, turn by turn."""

from __future__ import annotations

import tempfile
from pathlib import Path

from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics
from peer.system.children import python_command
from simulations.engine import children
from simulations.experiments.bench.harness import Row, announce, markdown_table, timed_command

BACKENDS = {"live": ["--backend", "processes"], "exact": ["--backend", "laboratory", "--exact"]}
PARTS = ("command_s", "run_s", "rounds_s")


def run_live(plan: str, *, repeats: int) -> Row:
    """Return for `live` and `exact` the best of `repeats` turns, in seconds: command_s, with its
    imports and its report; run_s, as the summary has it; rounds_s. `live` has memory_mb, the
    largest peak of all processes' PSS. `same` tells whether all runs ended with the same scores.

    `plan` is a file or the name of a shipped plan. Raises FederationError when a run fails.
    """
    turns: dict[str, list[Row]] = {name: [] for name in BACKENDS}
    for turn in range(1, repeats + 1):
        for name, flags in BACKENDS.items():
            announce(f"{name}, turn {turn} of {repeats}")
            turns[name].append(_run(plan, flags))
    best = {
        name: {part: min(run[part] for run in runs) for part in PARTS}
        for name, runs in turns.items()
    }
    best["live"]["memory_mb"] = max(run["memory_mb"] for run in turns["live"])
    return {**best, "same": len({run["scores"] for runs in turns.values() for run in runs}) == 1}


def _run(plan: str, flags: list[str]) -> Row:
    with tempfile.TemporaryDirectory() as folder:
        out = Path(folder) / "run"
        command = [*python_command("simulations"), "run", plan, *flags, "--out", str(out)]
        seconds = timed_command(f"simulate run {plan}", command, env=children.environment())
        summary, rows = read_json(out / SUMMARY), read_metrics(out)
    last = max(row.t for row in rows)
    first_end, last_end = (max(row.time for row in rows if row.t == t) for t in (1, last))
    return {
        "command_s": seconds,
        "run_s": summary["wall_s"],
        # The laboratory's rows do not say when round 1 began, so it counts as a mean round.
        "rounds_s": (last_end - first_end) * last / max(1, last - 1),
        "memory_mb": summary.get("memory_total_mb"),
        "scores": tuple(sorted((row.index, row.loss) for row in rows if row.t == last)),
    }


def live_table(found: Row) -> str:
    """Return the result as a Markdown table and a sentence."""
    live, exact = found["live"], found["exact"]
    rows = []
    for part in PARTS:
        ratio = f"{live[part] / exact[part]:.2f}" if exact[part] else "-"
        name = part.removesuffix("_s")
        rows.append({"name": name, "live": live[part], "exact": exact[part], "ratio": ratio})
    head = "| | live, s | exact laboratory, s | ratio |"
    return markdown_table(head, "| {name} | {live:.1f} | {exact:.1f} | {ratio} |", rows) + (
        f"\n\nAll live processes hold {live['memory_mb']:,.0f} MB (PSS). The final losses are "
        f"{'' if found['same'] else 'NOT '}the same."
    )
