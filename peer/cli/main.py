"""The `peer` command: run a peer, and use what it learned."""

from __future__ import annotations

import asyncio
import json
import logging
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from peer.base.files.environment import CONFIG
from peer.base.files.user_files import user_path, write_output
from peer.base.logs import configure_logging
from peer.base.user_code import import_module
from peer.cli import table_options as table
from peer.cli.entry_points import make_callable
from peer.cli.process import VERSION_HELP, Commands, end_on_signal, harmless, run_command
from peer.errors import UserError
from peer.metrics.formatting import round_of
from peer.metrics.headline import score_fields
from peer.metrics.rows import MetricRow
from peer.plan import Plan
from peer.runtime.allocator import return_freed_memory
from peer.runtime.plan_check import check_plan
from peer.settings import PeerSettings
from peer.storage.run_directory import ADMISSION, HEALTH, INVITATIONS, PLAN, replica_states
from peer.views.terminal import PeerView, RoundLog
from peer.views.tracking.targets import Target

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from peer.cli.observe import Observer
    from peer.network.mqtt.client import Login
    from peer.network.security.membership_file import Credentials
    from peer.storage.recorder import OnRound

logger = logging.getLogger(__name__)

app = Commands(
    pretty_exceptions_enable=False,
    epilog=VERSION_HELP,
    help="A peer that finds the peers worth learning with.\n\n"
    "Example: peer --bootstrap TICKET --data mine.csv\n\n"
    "Every option can also be a variable (PANMESH_BOOTSTRAP, ...) or a key of the --config file.",
)
config_app = Commands(no_args_is_help=True, help="What this peer would run with.")
app.add_typer(config_app, name="config")
federation_app = Commands(no_args_is_help=True, help="Who belongs to a federation.")
app.add_typer(federation_app, name="federation")
keys_app = Commands(no_args_is_help=True, help="Who this peer is.")
app.add_typer(keys_app, name="keys")

HEALTHY_AGE = 15.0
"""Seconds after which a health file is too old: the event loop stands, or the process is gone."""

Strings = list[str] | None
StateOption = Annotated[Path | None, typer.Option(help="Directory of this peer's state.")]
BaseOption = Annotated[
    str | None,
    typer.Option(help="The pretrained model: hf:FOLDER, or hf:NAME to allow its download."),
]
BrokerOption = Annotated[
    str | None,
    typer.Option(
        help="Broker to meet at without a bootstrap node.",
        metavar="mqtts://USER@HOST[:PORT]/FEDERATION",
    ),
]
BrokerCa = Annotated[
    Path | None, typer.Option(help="File with the CA certificate that the broker's is from.")
]
BrokerPassword = Annotated[
    Path | None,
    typer.Option(
        "--mqtt-password-file", "--mqtt-password", help="File with the broker's password."
    ),
]
USUAL, NETWORK, LEARNING = "Options", "Network", "Learning"
BY_HAND, PROCESS = "Without a ticket", "Logs and process"
"""The groups of `peer --help`."""
_NO_SETTINGS = ("context", "config", "former_secret", "former_password")


def _option(group: str, text: str, metavar: str | None = None, *names: str) -> Any:
    return typer.Option(*names, help=text, metavar=metavar, rich_help_panel=group)


def _switch(group: str, name: str, text: str) -> Any:
    return typer.Option(name, help=text, rich_help_panel=group)


def main() -> None:
    """Run the command line."""
    run_command(app)


@app.callback(invoke_without_command=True)
def run(
    context: typer.Context,
    *,
    bootstrap: Annotated[
        Strings,
        _option(USUAL, "The ticket, or its file; or a bootstrap node's HOST:PORT.", "TICKET"),
    ] = None,
    data: Annotated[str | None, _option(USUAL, "This peer's own data: a file.", "SPEC")] = None,
    state: Annotated[
        Path | None, _option(USUAL, "Directory of this peer's state; peer-state if not given.")
    ] = None,
    listen: Annotated[str | None, _option(NETWORK, "Address to listen on.", "HOST:PORT")] = None,
    advertise: Annotated[
        str | None, _option(NETWORK, "What others dial; auto finds it.", "HOST[:PORT]")
    ] = None,
    relay: Annotated[
        bool | None, _switch(NETWORK, "--relay", "Carry the bytes of devices behind routers.")
    ] = None,
    relay_limit: Annotated[
        float | None, _option(NETWORK, "Megabytes per second that it carries at most.")
    ] = None,
    model: Annotated[
        str | None,
        _option(LEARNING, "hf:NAME (may download it), hf:FOLDER or MODULE:FUNCTION.", "MODEL"),
    ] = None,
    task: Annotated[
        str | None, _option(LEARNING, "Loss and metrics of a custom task.", "MODULE:NAME")
    ] = None,
    imports: Annotated[
        Strings,
        _option(LEARNING, "Module with methods or metrics; repeatable.", "MODULE", "--import"),
    ] = None,
    device: Annotated[str | None, _option(LEARNING, "cpu, cuda or auto.")] = None,
    threads: Annotated[int | None, _option(LEARNING, "Threads of one training step.")] = None,
    secret_file: Annotated[
        Path | None, _option(LEARNING, "File with the secret that permutes updates.")
    ] = None,
    former_secret: Annotated[Path | None, typer.Option("--secret", hidden=True)] = None,
    share_frozen: Annotated[
        bool | None,
        _switch(LEARNING, "--share-frozen", "Send frozen parameters, as earlier releases do."),
    ] = None,
    plan: Annotated[
        Path | None, _option(BY_HAND, "Plan file, to run without a bootstrap node.")
    ] = None,
    index: Annotated[int | None, _option(BY_HAND, "This peer's index, with --plan.")] = None,
    peer: Annotated[
        Strings, _option(BY_HAND, "Another peer to dial; repeatable.", "HOST:PORT")
    ] = None,
    federation: Annotated[
        Path | None, _option(BY_HAND, "Federation file: admits peers, and encrypts.")
    ] = None,
    insecure: Annotated[
        bool | None, _switch(BY_HAND, "--insecure", "Listen beyond loopback without keys.")
    ] = None,
    observable: Annotated[
        bool | None, _switch(BY_HAND, "--observable", "Answer remote observers without keys.")
    ] = None,
    mqtt: Annotated[
        str | None, _option(BY_HAND, "Broker to meet at: mqtts://USER@HOST/FEDERATION.", "URL")
    ] = None,
    mqtt_ca: Annotated[Path | None, _option(BY_HAND, "File with the broker's CA.")] = None,
    mqtt_password_file: Annotated[
        Path | None, _option(BY_HAND, "File with the broker's password.")
    ] = None,
    former_password: Annotated[Path | None, typer.Option("--mqtt-password", hidden=True)] = None,
    replicas: Annotated[int | None, _option(BY_HAND, "Peers in this process.")] = None,
    dealt: Annotated[
        bool | None, _switch(BY_HAND, "--dealt", "All peers have this data: take one share.")
    ] = None,
    log: Annotated[str | None, _option(PROCESS, "text or json.")] = None,
    quiet: Annotated[
        bool | None, _switch(PROCESS, "--quiet", "Log only the last round, and not who comes.")
    ] = None,
    track: Annotated[
        Strings,
        _option(PROCESS, "tensorboard:DIR, mlflow:URI or wandb:PROJECT; repeatable.", "KIND:PLACE"),
    ] = None,
    metrics: Annotated[
        str | None, _option(PROCESS, "Where Prometheus finds the metrics.", "HOST:PORT")
    ] = None,
    stay: Annotated[
        bool | None, _switch(PROCESS, "--stay", "When finished, wait for SIGTERM.")
    ] = None,
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", help="TOML file with settings.", envvar=CONFIG, rich_help_panel=PROCESS
        ),
    ] = None,
) -> None:
    """Join a federation and learn with it.

    Every setting can also come from the environment (PANMESH_BOOTSTRAP, PANMESH_STATE, ...) or from
    the --config file.
    """
    secret_file, mqtt_password_file = (
        secret_file or former_secret,
        mqtt_password_file or former_password,
    )
    flags = {name: value for name, value in locals().items() if name not in _NO_SETTINGS}
    if context.invoked_subcommand is not None:
        context.obj = (config, flags)
        return
    settings = PeerSettings.gather(config=config, **flags)
    settings.check()
    for module in settings.imports:
        import_module(module, "--import")
    configure_logging(settings.log)
    if settings.plan is not None:
        check_plan(Plan.load(settings.plan), data=settings.data)
    targets = [Target.parse(text) for text in settings.track]
    return_freed_memory()
    end_on_signal(_host(settings, targets), peers=settings.replicas)


async def _host(settings: PeerSettings, targets: Sequence[Target]) -> None:
    from peer.cli.last_lines import Renewals, tell_verdicts
    from peer.rounds.result import check_trained
    from peer.runtime.runner import host
    from peer.views.tracking.tracker import PeerTrackers

    trackers = PeerTrackers(targets, settings.state)
    renewals = Renewals(settings.log)

    def tracked(tell: OnRound) -> OnRound:
        def update(plan: Plan, row: MetricRow) -> None:
            trackers.update(plan, row)
            tell(plan, row)
            if not settings.quiet:
                renewals.update(plan, row)

        return update

    if settings.quiet:
        for chatty in ("peer.network.swarm.members", "peer.network.transport"):
            logging.getLogger(chatty).setLevel(logging.WARNING)
    try:
        if settings.log == "json" or settings.replicas > 1 or not sys.stdout.isatty():
            tell = _log_round if settings.log == "json" else RoundLog().update
            on_round = _last(tell) if settings.quiet else tell
            results = await host(settings, on_round=tracked(on_round))
        else:
            with PeerView() as view:
                results = await host(settings, on_round=tracked(view.update))
        tell_verdicts(results, settings.log)
        check_trained(results)
    finally:
        await asyncio.to_thread(trackers.close, sys.exception())
    if settings.stay:
        logger.info("finished; waits for SIGTERM")
        await asyncio.Event().wait()


def _last(tell: OnRound) -> OnRound:
    """Return what tells of a peer's last round alone."""

    def update(plan: Plan, row: MetricRow) -> None:
        if row.t >= plan.last:
            tell(plan, row)

    return update


def _log_round(plan: Plan, row: MetricRow) -> None:
    """Log a finished round for programs, which have no live view to look at."""
    facts = row.model_dump(include={"t", "index", "accuracy", "precision", "bag_size"})
    traffic = row.model_dump(include={"wire_sent", "wire_received"})
    logger.info("round %s", round_of(plan, row.t), extra=facts | score_fields(plan, row) | traffic)


@app.command()
def health(
    context: typer.Context,
    state: StateOption = None,
    ready: Annotated[
        bool, typer.Option("--ready", help="Ask, too, whether it has found another peer.")
    ] = False,
    finished: Annotated[
        bool, typer.Option("--finished", help="A peer that has finished counts as well.")
    ] = False,
) -> None:
    """Exit with 0 if the peer of this state directory, or every replica there, is alive, else 1."""
    path = _state_of(context, state)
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
        report = json.loads((state / HEALTH).read_text(encoding="utf-8"))
        age = time.time() - float(report["time"])
        last, found = report["status"]["finished"], bool(report["ready"])
        done = bool(report["status"].get("done"))
    except (OSError, ValueError, KeyError, TypeError):
        return False, f"no peer has run in {state}"
    # A file from the future was written before somebody set the clock back.
    healthy = abs(age) < HEALTHY_AGE
    word = "alive" if healthy else "finished and gone" if done else "silent"
    if healthy and ready:
        healthy, word = found, "ready" if found else "alive, but it has found no other peer"
    return healthy or (finished and done), f"{word}: heard of {age:.0f} s ago, after round {last}"


@app.command()
def doctor(
    context: typer.Context,
    *,
    bootstrap: Annotated[
        Strings, typer.Option(help="The ticket, its file, or HOST:PORT.", metavar="TICKET")
    ] = None,
    data: Annotated[str | None, typer.Option(help="This peer's own data.", metavar="SPEC")] = None,
    model: BaseOption = None,
    state: StateOption = None,
    listen: Annotated[
        str | None, typer.Option(help="Address that the peer listens on.", metavar="HOST:PORT")
    ] = None,
    federation: WatchedFederation = None,
) -> None:
    """Check data, keys, version, reachability and disk, and say what to do.

    Exits with 1 if a check fails. A ticket stays unused.
    """
    from peer.cli.doctor import doctor as examine

    given = {
        "bootstrap": bootstrap, "data": data, "state": state, "listen": listen,
        "federation": federation, "model": model,
    }  # fmt: skip
    settings = _observing(context, given)
    for module in settings.imports:
        import_module(module, "--import")
    if not examine(settings):
        raise typer.Exit(1)


@app.command()
def export(
    context: typer.Context,
    out: Annotated[Path, typer.Option(help="File to write, or a folder for a LoRA adapter.")],
    state: StateOption = None,
    form: Annotated[
        str | None,
        typer.Option("--format", help="safetensors, torch, onnx or peft; by the ending."),
    ] = None,
    model: BaseOption = None,
) -> None:
    """Write the model of a state directory's last finished round for use elsewhere."""
    from peer.export.model import write_export

    learned, kind = write_export(_state_of(context, state), out, form, model)
    print(f"wrote {out} ({kind})")
    if kind != "safetensors":
        print(harmless(f"it {learned.inputs_text()}"))
        if learned.columns:
            print("panmesh.load_model(STATE).cells(TABLE) makes these inputs of a table")


@app.command()
def predict(
    context: typer.Context,
    file: Annotated[
        list[Path] | None,
        typer.Argument(help="Tables, npz (key x), images, texts, or folders of images or texts."),
    ] = None,
    *,
    text: Annotated[Strings, typer.Option(help="A text to predict; repeatable.")] = None,
    state: Annotated[
        Path | None, typer.Option(help="A peer's state directory, or its safetensors export.")
    ] = None,
    out: Annotated[Path | None, typer.Option(help="File to write; else printed.")] = None,
    as_csv: Annotated[
        bool,
        typer.Option("--csv", "--probabilities", help="Write CSV with a header and probabilities."),
    ] = False,
    model: BaseOption = None,
    task: Annotated[
        str | None, typer.Option(help="The custom task of an export, to allow its import.")
    ] = None,
    label: Annotated[str | None, typer.Option(help="Column of a table that is the label.")] = None,
    omit: Annotated[
        list[str] | None, typer.Option(help="Column of a table to leave out; more than once.")
    ] = None,
    separator: table.Separator = None,
    decimal: table.Decimal = None,
    dates: table.Dates = None,
    encoding: table.TextEncoding = None,
    header: table.Header = None,
    sheet: table.Sheet = None,
) -> None:
    """Apply the model of a state directory to the samples in FILE: a prediction a line.

    With several files, or a folder, each line begins with its file.
    """
    from peer.cli.predictions import predictions
    from peer.data.tables.table import Dialect
    from peer.export.model import load_model
    from peer.export.new_rows import Given

    paths = [*map(user_path, file or ())]
    if not (paths or text):
        raise UserError("there is nothing to predict", "name a file or a folder, or give --text")
    if out is not None and out.is_file() and any(p.exists() and out.samefile(p) for p in paths):
        raise UserError(f"--out {out} is the file to predict", "name another file")
    if out is not None and out.suffix.lower() in (".xlsx", ".xls", ".ods", ".parquet"):
        raise UserError(f"predictions are not written as {out.suffix}", "name a .csv file")
    state = _state_of(context, state)
    dialect = Dialect(separator, decimal, dates, encoding, header, sheet)
    with table.in_terms_of_flags():
        written, count = predictions(
            load_model(state, task=task, model=model), paths, text or (),
            Given(label, omit or (), dialect=dialect),
            scores=as_csv, as_csv=out is not None and out.suffix.lower() == ".csv",
        )  # fmt: skip
    if out is None:
        # Programs get the names of classes exactly, a terminal what cannot command it.
        sys.stdout.write(harmless(written) if sys.stdout.isatty() else written)
    else:
        write_output(out, written)
        print(f"wrote {count} predictions to {out}")


@app.command()
def inspect(
    file: Annotated[Path, typer.Argument(help="A table: CSV, a workbook, ARFF or Parquet.")],
    *,
    label: table.Label,
    task: table.TableTask = None,
    omit: table.Omit = None,
    keep: table.Keep = None,
    categorical: table.Categorical = None,
    positive: table.Positive = None,
    split_column: table.SplitColumn = None,
    split_by_time: table.SplitByTime = None,
    test: table.TestShare = None,
    toml: Annotated[bool, typer.Option("--toml", help="Print the encoding, for a plan.")] = False,
    as_json: Annotated[
        bool, typer.Option("--json", help="Print the summary as it is sent.")
    ] = False,
    separator: table.Separator = None,
    decimal: table.Decimal = None,
    dates: table.Dates = None,
    encoding: table.TextEncoding = None,
    header: table.Header = None,
    sheet: table.Sheet = None,
) -> None:
    """Show what each column of FILE becomes, and what of it would leave the device."""
    from peer.cli import inspection
    from peer.data.tables.table import Dialect

    roles = table.roles_of(
        label, task, omit=omit, keep=keep, categorical=categorical, positive=positive,
        split_column=split_column, split_by_time=split_by_time, test=test,
    )  # fmt: skip
    dialect = Dialect(separator, decimal, dates, encoding, header, sheet)
    with table.in_terms_of_flags():
        spec = table.table_spec([file], dialect, roles)
        inspection.inspect(spec, roles, task, toml=toml, as_json=as_json)


WatchedPaths = Annotated[
    list[Path] | None,
    typer.Argument(help="Run directory, or state directories of peers, to read on this machine."),
]
WatchedStates = Annotated[
    list[Path] | None,
    typer.Option("--state", help="State of a peer, repeatable; or a bootstrap node's directory."),
]
WatchedBootstrap = Annotated[
    Strings, typer.Option(help="Bootstrap node of the federation; repeatable.", metavar="HOST:PORT")
]
WatchedPlan = Annotated[
    Path | None, typer.Option(help="The plan that the federation runs, with --mqtt.")
]
WatchedFederation = Annotated[
    Path | None, typer.Option(help="Federation file, in a federation with keys.")
]
ObserverKey = Annotated[
    Path | None,
    typer.Option(help="Secret key of a listed member; with a token in the file none is needed."),
]


@app.command()
def watch(
    context: typer.Context,
    paths: WatchedPaths = None,
    *,
    bootstrap: WatchedBootstrap = None,
    state: WatchedStates = None,
    mqtt: BrokerOption = None,
    mqtt_ca: BrokerCa = None,
    mqtt_password_file: BrokerPassword = None,
    plan: WatchedPlan = None,
    federation: WatchedFederation = None,
    key: ObserverKey = None,
    web: Annotated[
        str | None, typer.Option(help="Show it as a page at this address.", metavar="HOST:PORT")
    ] = None,
    web_token: Annotated[
        Path | None,
        typer.Option(
            "--web-token-file", help="File with the token that the page asks for beyond loopback."
        ),
    ] = None,
    web_open: Annotated[
        bool,
        typer.Option(
            "--web-open",
            help="Ask for no token: the port is published on this machine's loopback alone.",
        ),
    ] = False,
) -> None:
    """Follow a federation live: in the terminal, or as a page with --web."""
    from peer.cli.observe import show_page
    from peer.cli.observe import watch as follow

    given = {
        "bootstrap": bootstrap, "mqtt": mqtt, "mqtt_ca": mqtt_ca, "plan": plan,
        "mqtt_password_file": mqtt_password_file, "federation": federation,
    }  # fmt: skip
    settings = _observing(context, given)
    configure_logging(settings.log)
    observer = _observer(settings, [*(paths or []), *(state or [])], given, key)
    if web is None:
        end_on_signal(follow(observer))
    else:
        end_on_signal(show_page([observer], web, web_token, unasked=web_open))


@app.command()
def status(
    context: typer.Context,
    paths: WatchedPaths = None,
    *,
    bootstrap: WatchedBootstrap = None,
    state: WatchedStates = None,
    mqtt: BrokerOption = None,
    mqtt_ca: BrokerCa = None,
    mqtt_password_file: BrokerPassword = None,
    plan: WatchedPlan = None,
    federation: WatchedFederation = None,
    key: ObserverKey = None,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON for programs.")] = False,
) -> None:
    """Print health, gain and partners; exit with 1 if something is wrong."""
    from peer.cli.observe import look_once
    from peer.observing.directories import Directories
    from peer.views.status_text import print_status

    given = {
        "bootstrap": bootstrap, "mqtt": mqtt, "mqtt_ca": mqtt_ca, "plan": plan,
        "mqtt_password_file": mqtt_password_file, "federation": federation,
    }  # fmt: skip
    settings = _observing(context, given)
    named = [*(paths or []), *(state or [])]
    found = asyncio.run(look_once(_observer(settings, named, given, key, brief=True)))
    if found.trouble and not (named or bootstrap or mqtt) and (settings.state / PLAN).exists():
        # A device that has finished needs no bootstrap node.
        own = asyncio.run(look_once(Directories([settings.state])))
        found = own if own.is_over else found
    if not print_status(found, as_json=as_json):
        raise typer.Exit(1)


def _observing(context: typer.Context, given: Mapping[str, object]) -> PeerSettings:
    config, general = context.obj
    own = {name: value for name, value in given.items() if value is not None}
    return PeerSettings.gather(config=config, **(general | own))


def _observer(
    settings: PeerSettings,
    paths: Sequence[Path],
    given: Mapping[str, object],
    key: Path | None,
    *,
    brief: bool = False,
) -> Observer:
    """Return the source that a command line names, or else the settings.

    `brief`: for one look. Raises UserError.
    """
    from peer.observing.directories import Directories
    from peer.observing.members import FederationObserver
    from peer.observing.stored import is_revoked

    named = [name for name in ("bootstrap", "mqtt") if given[name] is not None]
    if len(named) + bool(paths) > 1:
        raise UserError("name one source", "directories, --bootstrap or --mqtt")
    state = paths[0] if len(paths) == 1 else settings.state
    if not named and len(paths) < 2 and (state / INVITATIONS).exists():
        return FederationObserver.of_state(state, brief=brief)
    if paths:
        return Directories(paths)
    if not named and (state / ADMISSION).exists():
        # Nobody answers a revoked device.
        is_out = is_revoked(state)
        return Directories([state]) if is_out else FederationObserver.of_state(state, brief=brief)
    login = settings.broker()
    if settings.bootstrap and "mqtt" not in named:
        credentials = _member(settings, key)
        return FederationObserver(settings.bootstrap, credentials=credentials, brief=brief)
    if login is None and settings.is_invited:
        raise UserError(
            "a ticket is for joining: to observe, the state of the device that used it is needed",
            "leave out --bootstrap: peer --state DIR status",
        )
    if login is None and ((state / PLAN).exists() or replica_states(state)):
        return Directories([state])
    if login is None:
        raise UserError(
            "nothing is named to observe",
            "give a directory, --bootstrap HOST:PORT or --mqtt mqtts://USER@HOST:8883/FEDERATION",
        )
    from peer.network.security.membership_file import MembershipFile
    from peer.observing.broker import BrokerObserver

    known = None if settings.plan is None else Plan.load(settings.plan)
    members = None if settings.federation is None else MembershipFile.load(settings.federation)
    return BrokerObserver(login, plan=known, federation=members)


def _member(settings: PeerSettings, key: Path | None) -> Credentials | None:
    """Return the credentials of an observer, None without a federation file."""
    if settings.federation is None:
        return None
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials

    own = IdentityKey.generate() if key is None else IdentityKey.load(key)
    return Credentials(own, settings.federation)


@federation_app.command("publish")
def publish_plan(
    context: typer.Context,
    plan: Annotated[Path, typer.Argument(help="The plan that the federation runs.")],
    root: Annotated[Path, typer.Option(help="The secret key of the federation's root, root.pem.")],
    *,
    mqtt: BrokerOption = None,
    mqtt_ca: BrokerCa = None,
    mqtt_password_file: BrokerPassword = None,
) -> None:
    """Sign a plan and leave it at a broker, where the federation's peers find it."""
    from peer.cli.observe import publish
    from peer.network.security.identity import IdentityKey

    key = IdentityKey.load(root)
    _, login = _broker_of(
        context, mqtt=mqtt, mqtt_ca=mqtt_ca, mqtt_password_file=mqtt_password_file
    )
    end_on_signal(publish(login, Plan.load(plan), key))
    print(f"the federation {login.federation} at {login.place} runs {plan}")


def _broker_of(context: typer.Context, **flags: object) -> tuple[PeerSettings, Login]:
    """Return the settings of a command that needs a broker, and the broker. Raises UserError."""
    config, general = context.obj
    given = {name: value for name, value in flags.items() if value is not None}
    settings = PeerSettings.gather(config=config, **(general | given))
    login = settings.broker()
    if login is None:
        raise UserError("no broker is named", "give --mqtt mqtts://USER@HOST:8883/FEDERATION")
    return settings, login


@config_app.command("show")
def show_config(context: typer.Context) -> None:
    """Print the settings that this command line, environment and file give, secrets masked."""
    config, flags = context.obj
    settings = PeerSettings.gather(config=config, **flags)
    print(settings.model_dump_json(indent=2))


@keys_app.command("new")
def new_keys(context: typer.Context, state: StateOption = None) -> None:
    """Make this peer's secret key, in its state directory, and print the id that follows from it.

    A key that is there already is never replaced.
    """
    from peer.network.security.identity import KEY_FILE, IdentityKey

    path = _state_of(context, state) / KEY_FILE
    key = IdentityKey.generate()
    key.save(path)
    print(f"wrote {path}: keep it secret\nid {key.peer}")


@keys_app.command("show")
def show_keys(context: typer.Context, state: StateOption = None) -> None:
    """Print what others may know of this peer's key: its id, the KEY of its addresses
    (KEY@HOST:PORT), and the card by which a federation lists it."""
    from peer.network.security.identity import KEY_FILE, IdentityKey
    from peer.network.security.membership_file import Card

    key = IdentityKey.load(_state_of(context, state) / KEY_FILE)
    card = Card.of(key)
    print(f"id {card.peer}\nkey {card.curve}\ncard {card}")


FederationFile = Annotated[Path, typer.Argument(help="Federation file.")]


@federation_app.command("new")
def new_federation(
    file: FederationFile,
    keys: Annotated[
        Path | None,
        typer.Option(help="Folder for root.pem and bootstrap.pem; that of FILE if not given."),
    ] = None,
    token: Annotated[
        bool, typer.Option(help="Admit whoever has the file, or listed members only.")
    ] = True,
    if_missing: Annotated[
        bool, typer.Option("--if-missing", help="Do nothing when FILE exists.")
    ] = False,
) -> None:
    """Make a federation: FILE for all members, and the secret keys of its root and its bootstrap
    node."""
    from peer.network.security.membership_file import found

    if if_missing and file.exists():
        return
    folder = keys or file.parent
    found(file, folder, token=token)
    print(f"wrote {file} for all members, {folder / 'bootstrap.pem'} for the bootstrap node alone")
    print(f"wrote {folder / 'root.pem'}: it signs plans, keep it off the network")


@federation_app.command("add")
def add_member(
    file: FederationFile,
    card: Annotated[str, typer.Argument(help="What peer keys show prints at the new member.")],
    name: Annotated[str, typer.Option(help="A name for people.")] = "",
) -> None:
    """List a member, so that it is admitted by its key."""
    from peer.network.security.membership_file import Card, MembershipFile, rewrite

    member = Card.parse(card, name)
    rewrite(file, MembershipFile.load(file).with_member(member))
    print(f"listed {member.peer}")


@federation_app.command("revoke")
def revoke_member(
    file: FederationFile,
    peer: Annotated[str, typer.Argument(help="Id of the peer to refuse from now on.")],
    new_token: Annotated[
        bool, typer.Option("--new-token", help="Refuse all who do not get the new file, too.")
    ] = False,
) -> None:
    """Refuse a peer from now on, at every member that has the new file."""
    from peer.network.security.membership_file import MembershipFile, rewrite

    federation = MembershipFile.load(file).without(peer)
    rewrite(file, federation.with_new_token() if new_token else federation)
    print(f"revoked {peer}")


def _state_of(context: typer.Context, state: Path | None) -> Path:
    config, flags = context.obj
    if state is not None:
        flags = flags | {"state": state}
    return PeerSettings.gather(config=config, **flags).state


make_callable(__name__)
