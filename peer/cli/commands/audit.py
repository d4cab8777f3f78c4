"""`peer audit`: what has left this device."""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from pathlib import Path
from typing import Annotated, Any

import typer

from peer.base.audit import DAMAGED, FILE, UNKNOWN, Entry, period_of, read_audit
from peer.base.files.atomic import OWNER_ONLY
from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.base.names import printable
from peer.cli.setting_options import State, settings_of
from peer.errors import UserError
from peer.metrics.formatting import clock_time, human_bytes
from peer.network.wire.contents import MASKED
from peer.plan import Plan
from peer.storage.run_directory import PLAN, replica_states
from peer.text.terminal import print
from peer.views import terminal

_COLUMNS = ("when", "span", "to", "kind", "masked", "messages", "bytes", "epsilon")
_HEADINGS = {key: key for key in ("kind", "to", "masked", "messages", "bytes", "first", "last")}


def audit(
    context: typer.Context,
    *,
    state: State = None,
    as_csv: Annotated[bool, typer.Option("--csv", help="Print every entry as CSV.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print every entry as JSON.")] = False,
    out: Annotated[
        Path | None, typer.Option(help="A .csv or .json file to write every entry to.")
    ] = None,
) -> None:
    """Show what has left this device: when, to whom, of which kind, and how much."""
    path = settings_of(context, state=state).state
    if not (path / FILE).exists():
        replicas = replica_states(path)
        raise UserError(
            f"{path} holds no audit",
            f"name a replica: --state {replicas[0]}"
            if replicas
            else "give a peer's --state; it begins one at its next start",
        )
    suffix = "" if out is None else out.suffix.lower()
    as_csv, as_json = as_csv or suffix == ".csv", as_json or suffix == ".json"
    if (as_csv and as_json) or (out is not None and not (as_csv or as_json)):
        raise UserError("the audit is written as CSV or as JSON", "give --out FILE.csv or .json")
    entries, damaged = read_audit(path)
    if damaged:
        print(f"warning: {damaged} damaged lines of {path / FILE} are left out", file=sys.stderr)
    plan = Plan.load(path / PLAN) if (path / PLAN).exists() else None
    if not (as_csv or as_json):
        from peer.runtime.owner.floors import Floors

        _print(entries, path, plan, str(Floors.stored(path)))
        return
    rows = [*map(_row, entries)]
    text = csv_text([_COLUMNS, *(row.values() for row in rows)])
    if as_json:
        from peer.storage.sent import held_by_messages

        contents = [held._asdict() for held in held_by_messages(path)]
        whole = {"version": 1, "epsilon": _spent(entries), "entries": rows, "contents": contents}
        text = json.dumps(whole, indent=1) + "\n"
    if out is None:
        print(text, end="")
    else:
        write_output(out, text, mode=OWNER_ONLY)
        print(f"wrote {len(rows):,} entries to {out}")


def _row(entry: Entry) -> dict[str, Any]:
    fields = entry._asdict() | {"when": period_of(entry), "masked": entry.kind == MASKED}
    fields["epsilon"] = entry.epsilon and round(entry.epsilon, 4)
    return {key: fields[key] for key in _COLUMNS}


def _spent(entries: list[Entry]) -> float | None:
    return max((own.epsilon for own in entries if own.epsilon is not None), default=None)


def _print(entries: list[Entry], state: Path, plan: Plan | None, floors: str) -> None:
    """Print the totals by kind and recipient, and what the kinds hold."""
    from peer.storage.sent import contents_sent
    from peer.text.console import Console

    groups: dict[tuple[str, str], list[Entry]] = defaultdict(list)
    for entry in entries:
        groups[entry.kind, entry.to].append(entry)
    rows = [
        {
            "kind": printable(kind),
            "to": printable(to),
            "masked": "yes" if kind == MASKED else "no",
            "messages": f"{sum(own.messages for own in group):,}",
            "bytes": human_bytes(sum(own.bytes for own in group)),
            "first": clock_time(group[0].time)
            if group[0].span == "message"
            else period_of(group[0]),
            "last": clock_time(group[-1].time),
        }
        for (kind, to), group in sorted(groups.items())
    ]
    table = terminal.table(rows, _HEADINGS, left=("kind", "to"), box=None, pad_edge=False)
    Console(width=None if sys.stdout.isatty() else 160).print(table)
    size, count = sum(own.bytes for own in entries), sum(own.messages for own in entries)
    print(f"\n{human_bytes(size)} have left this device, in {count:,} messages. Times are local.")
    kinds = {kind for kind, _ in groups}
    contents = contents_sent(state)
    for kind in sorted(kinds & contents.keys()):
        print(f"  {kind}: " + "\n    ".join(contents[kind]))
    if any(kind == DAMAGED for kind, _ in groups):
        print(f"  {DAMAGED}: lines of the audit that were unreadable; their bytes are not counted")
    if any(to == UNKNOWN for _, to in groups):
        print(f'"{UNKNOWN}" got the first reply of a connection, before it had named itself.')
    if (spent := _spent(entries)) is None:
        print("No noise was added for differential privacy, so no epsilon is counted.")
    else:
        budget = f" of {plan.budget:g}" if plan and plan.has_noise else ""
        print(f"Epsilon spent: {spent:.2f}{budget}.")
    print(
        f"This device's floors (its limits by --share, --epsilon and --members): {floors}.\n"
        "--csv and --json list every entry."
    )
