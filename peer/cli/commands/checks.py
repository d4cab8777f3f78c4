"""The commands that check a device: `peer health`, `doctor`, `inspect` and `config show`."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Annotated

import typer

from peer.base.names import printable
from peer.base.user_code import import_module
from peer.cli import table_options as table
from peer.cli.parsing import Flags
from peer.cli.setting_options import State, setting_flags, settings_of
from peer.errors import UserError
from peer.storage.health_file import LATENESS, is_deserted, is_overdue
from peer.storage.run_directory import HEALTH, replica_states
from peer.system.files import read_whole
from peer.text.terminal import print, print_json

_INSPECT = "write peer inspect FILE --label COLUMN, or peer inspect --state DIR"
_OF_CODE = ("model", "task", "train", "evaluate", "imports")
_OF_DATA = ("data", *_OF_CODE, "dealt", "share", "epsilon", "members")
_OF_JOINING = ("bootstrap", "state", "listen", "federation", "plan", "index", "peer")
_OF_DEVICE = ("secret_file", "daily_bytes")
_OF_BROKER = ("mqtt", "mqtt_ca", "mqtt_password_file")
_OF_APP = ("flower", "run_config", "node_config")
DoctorFlags = Annotated[
    Flags, setting_flags(*_OF_DATA, *_OF_APP, *_OF_JOINING, *_OF_BROKER, *_OF_DEVICE)
]


def health(
    context: typer.Context,
    state: State = None,
    ready: Annotated[
        bool,
        typer.Option("--ready", help="Also require that it has found a peer, and is not stuck."),
    ] = False,
    finished: Annotated[
        bool, typer.Option("--finished", help="Count a peer that has finished as healthy.")
    ] = False,
) -> None:
    """Say whether this device's peer is running, for a monitor: exit with 0 if so, else with 1."""
    path = settings_of(context, state=state).state
    replicas = replica_states(path)
    reports = [_health(one, ready=ready, finished=finished) for one in replicas or [path]]
    alive = sum(healthy for healthy, _ in reports)
    if replicas:
        print(f"{alive} of {len(replicas)} replicas are {'ready' if ready else 'alive'}")
    for place, (healthy, line) in zip(replicas or [path], reports, strict=True):
        if not (replicas and healthy):
            print(f"{place.name} {line}" if replicas else line)
    raise typer.Exit(0 if alive == len(reports) else 1)


def _health(state: Path, *, ready: bool, finished: bool) -> tuple[bool, str]:
    """Return whether a state directory's peer is alive (`ready`, or `finished`), and a line."""
    try:
        report = json.loads(read_whole(state / HEALTH))
        age = time.time() - float(report["time"])
        last, found = report["status"]["finished"], bool(report["ready"])
        done = bool(report["status"].get("done"))
        is_silent = is_overdue(report, time.time())
        stuck = [str(report["texts"][cause]) for cause in report.get("stuck", ())]
    except (OSError, ValueError, KeyError, TypeError):
        return False, f"no peer has run in {state}"
    # The lock shows the end of a process long before its next file is missed.
    healthy = not (is_silent or (abs(age) >= LATENESS and is_deserted(state)))
    word = "alive" if healthy else "finished and gone" if done else "silent"
    if report.get("stopped") and not done:
        healthy = False
        word = f"ended with an error ({report['error']})" if report.get("error") else "stopped"
    elif healthy and ready and stuck:
        healthy = False
        word = f"alive, but stuck ({printable('; '.join(stuck), 1000)})"
    elif healthy and ready:
        healthy, word = found, "ready" if found else "alive, but it has found no other peer"
    return healthy or (finished and done), f"{word}: heard of {age:.0f} s ago, after round {last}"


def doctor(context: typer.Context, *, flags: DoctorFlags) -> None:
    """Check this device's data, ticket, network and disk, and list what it would send.

    Run it before you join: the ticket stays unused. It runs your own training step and evaluation
    once, and shows their numbers. For a large model it estimates memory, disk, traffic and time.
    It exits with 1 if a check fails.
    """
    from peer.cli.doctor import doctor as examine
    from peer.runtime.health.allocator import return_freed_memory

    return_freed_memory()  # as a peer does, whose memory it estimates
    settings = settings_of(context, **flags)
    for module in settings.imports:
        import_module(module, "--import")
    if not examine(settings):
        raise typer.Exit(1)


def inspect(
    context: typer.Context,
    file: Annotated[Path | None, typer.Argument(help="A table: CSV, Excel, Parquet, ...")] = None,
    *,
    label: Annotated[str | None, table.LABEL] = None,
    state: State = None,
    task: table.TableTask = None,
    columns: table.ColumnFlags,
    positive: table.Positive = None,
    split: table.SplitFlags,
    toml: Annotated[bool, typer.Option("--toml", help="Print a plan's [encoding].")] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the summary of FILE exactly as it would be sent.")
    ] = False,
    dialect: table.DialectFlags,
) -> None:
    """Show what each column of FILE becomes, and what of it would leave the device.

    Without FILE, show the columns, scales and classes that this device's federation has agreed on.
    """
    from peer.cli import inspection
    from peer.data.dataset.dialect import Dialect

    if file is None:
        given = [label, task, positive, *columns.values(), *split.values(), *dialect.values()]
        if as_json or any(given):
            raise UserError("these options describe a table, and FILE is missing", _INSPECT)
        inspection.inspect_state(settings_of(context, state=state).state, toml=toml)
        return
    if label is None or state is not None:
        raise UserError("FILE needs --label, and goes without --state", _INSPECT)
    roles = table.roles_of(label, task, positive=positive, **columns, **split)
    with table.in_terms_of_flags():
        spec = table.table_spec([file], Dialect(**dialect), roles)
        inspection.inspect(spec, roles, task, toml=toml, as_json=as_json)


def show_config(context: typer.Context) -> None:
    """Print the settings from options, variables and the --config file. Secrets are masked."""
    print_json(settings_of(context).model_dump_json(indent=2))
