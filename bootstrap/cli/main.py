"""The `bootstrap` command."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from bootstrap.cli.change import change
from bootstrap.cli.limits import RECLAIM_AFTER, RELAY_LIMIT, NodeLimits
from bootstrap.cli.outline import OUTLINE
from bootstrap.cli.serving import Page, serve, serve_directory
from bootstrap.cli.status import status
from bootstrap.cli.tickets import Advertise, addresses, init, invite, revoke, tell_of_founding
from bootstrap.cli.tree import theory, tree
from bootstrap.cli.view import print_results
from bootstrap.registry.last_start import LastStart
from bootstrap.server import BootstrapNode
from bootstrap.tickets.trial_plan import check_public_ranges
from peer.base.logs import configure_logging
from peer.base.user_code import import_module
from peer.cli.parsing import WEB_TOKEN_HELP, Commands, name_of
from peer.cli.process import end_on_signal, run_command, state_kept
from peer.errors import UserError
from peer.metrics.formatting import rounds_of
from peer.network.wire.address import BOOTSTRAP_PORT
from peer.network.wire.coding import plan_text
from peer.plan import Plan
from peer.runtime.start.idle_keys import warn_of_idle_keys
from peer.runtime.start.plan_check import check_plan, warn_of_choice
from peer.storage.run_directory import INVITATIONS
from peer.text.terminal import print

if TYPE_CHECKING:
    from bootstrap.registry.results import Results
    from bootstrap.tickets.directory import Addresses, FederationDirectory
    from peer.network.security.membership_file import Credentials
    from peer.network.wire.devices import DeviceReport

logger = logging.getLogger(__name__)

app = Commands(pretty_exceptions_enable=False)
app.arrange(OUTLINE)


class LogForm(StrEnum):
    """Form of the log lines."""

    TEXT = "text"
    JSON = "json"


def main() -> None:
    """Run the command line."""
    # Left to read them itself, typer would expand * and %NAME% in every value on Windows.
    run_command(lambda: app(sys.argv[1:]))


def _option(spelling: str, text: str, **options: Any) -> Any:
    """Return a flag that can also be a variable: --relay-limit is PANMESH_BOOTSTRAP_RELAY_LIMIT."""
    variable = f"PANMESH_BOOTSTRAP_{name_of(spelling).upper()}"
    return typer.Option(spelling, help=text, envvar=variable, **options)


@app.callback(invoke_without_command=True)
def bootstrap(
    context: typer.Context,
    *,
    plan: Annotated[Path | None, _option("--plan", "Plan file to serve without tickets.")] = None,
    listen: Annotated[
        str | None,
        _option(
            "--listen",
            f"Address to listen on. With tickets port {BOOTSTRAP_PORT} of every address, "
            f"else 127.0.0.1:{BOOTSTRAP_PORT}.",
            metavar="HOST:PORT",
        ),
    ] = None,
    advertise: Advertise = None,
    relay_limit: Annotated[
        float,
        _option(
            "--relay-limit",
            "Megabytes per second that the node relays at most. A restart remembers it.",
            min=0.01,
        ),
    ] = RELAY_LIMIT,
    state: Annotated[
        Path | None,
        _option(
            "--state",
            "Directory of the federation; a new one is founded unless --plan is given. "
            "It keeps the members and their progress across restarts.",
        ),
    ] = None,
    reclaim_after: Annotated[
        float,
        _option(
            "--reclaim-after",
            "Without tickets: seconds of absence after which a peer's place can go to a new peer, "
            "if no place is free. With a pace, it is at least 20. A restart remembers it.",
            min=0,
        ),
    ] = RECLAIM_AFTER,
    exit_when_done: Annotated[
        bool,
        _option(
            "--exit-when-done",
            "Exit once all peers have finished, or some have and the rest are gone.",
        ),
    ] = False,
    federation: Annotated[
        Path | None,
        _option(
            "--federation",
            "Federation file; connections are then encrypted. A restart remembers it and the "
            "key; none lifts them.",
        ),
    ] = None,
    key: Annotated[
        Path | None, _option("--key", "The bootstrap node's secret key, with --federation.")
    ] = None,
    insecure: Annotated[
        bool,
        _option("--insecure", "Accept other machines without keys: anybody can join and read."),
    ] = False,
    observable: Annotated[
        bool, _option("--observable", "Let other machines watch, though there are no keys.")
    ] = False,
    web: Annotated[
        str | None,
        _option("--web", "Show the federation as a page at this address.", metavar="HOST:PORT"),
    ] = None,
    web_token: Annotated[Path | None, _option("--web-token-file", WEB_TOKEN_HELP)] = None,
    imports: Annotated[
        list[str] | None,
        _option(
            "--import", "Module with methods or metrics of your own; repeatable.", metavar="MODULE"
        ),
    ] = None,
    log: Annotated[LogForm, _option("--log", "Form of the log lines.")] = LogForm.TEXT,
) -> None:
    """Found and run a federation for your PyTorch module, Flower app or table. Without a command,
    bootstrap serves one: it admits devices, tells them of each other, relays for those behind
    routers, and coordinates central methods."""
    for module in ",".join(imports or []).split(","):
        if module.strip():
            import_module(module.strip(), "--import")
    if context.invoked_subcommand is not None:
        return
    configure_logging("json" if log is LogForm.JSON else "text")
    has_tickets = state is not None and (plan is None or (state / INVITATIONS).exists())
    given: dict[str, Any] = {"relay_limit": _if_given(context, "relay_limit", relay_limit)}
    if not has_tickets:
        seconds = _if_given(context, "reclaim_after", reclaim_after)
        given = {"reclaim_after": seconds, "federation": federation, "key": key}
    if web is not None or web_token is not None:
        given["web_token_file"] = web_token
    limits = NodeLimits.for_start(state, given)
    page = None if web is None else Page(web, limits.web_token_file, limits.federation)
    make = partial(
        _node,
        listen=listen or f"127.0.0.1:{BOOTSTRAP_PORT}",
        reclaim_after=RECLAIM_AFTER if limits.reclaim_after is None else limits.reclaim_after,
        exit_when_done=exit_when_done,
        tell=_log_results if log is LogForm.JSON else print_results,
    )
    if state is not None and has_tickets:
        if federation or key or insecure:
            raise UserError(
                f"{state} has tickets and its own key" if plan else "there is no plan to serve",
                "leave out --federation, --key and --insecure"
                + ("" if plan else ", or give --plan"),
            )
        directory, own = _directory(state, listen, advertise)
        nodes = partial(_node_with_tickets, make, directory, own, limits, file=plan)
        end_on_signal(serve_directory(directory, plan, nodes, page), kept=state_kept(state))
        return
    if plan is None:
        raise UserError(
            "there is no plan to serve",
            "give --state DIR to found or serve a federation, or --plan FILE",
        )
    if advertise:
        raise UserError("--advertise is the address in tickets", "leave it out with --plan")
    served = Plan.load(plan)
    check_plan(served, central=True)
    if (insecure or limits.federation) and not (state and LastStart.of(state)):
        check_public_ranges(served)
    warn_of_choice(served)
    warn_of_idle_keys([served], is_live=True)
    credentials = _credentials(limits.federation, limits.key)
    node = make(
        served, state=state, credentials=credentials, insecure=insecure, observable=observable
    )
    keep_limits = None if state is None else partial(limits.keep, state)
    end_on_signal(serve(node, page, keep_limits), kept=state_kept(state))


def _if_given(context: typer.Context, name: str, value: float) -> float | None:
    """Return the `value` of an option, or None if neither a flag nor a variable has set it."""
    source = context.get_parameter_source(name)
    return None if source is None or source.name == "DEFAULT" else value


def _node(
    plan: Plan, *, tell: Callable[[Results, Sequence[DeviceReport]], None], **options: Any
) -> BootstrapNode:
    """Return a node that gives `tell` its results, with its reports of the devices."""
    node: BootstrapNode = BootstrapNode(
        plan, on_results=lambda results: tell(results, node.reports()), **options
    )
    return node


def _directory(
    state: Path, listen: str | None, advertise: list[str] | None
) -> tuple[FederationDirectory, Addresses]:
    """Return the federation in `state`, founded now if need be, and its addresses by the flags."""
    from bootstrap.tickets.directory import Addresses, FederationDirectory
    from bootstrap.tickets.first_plan import Wishes, plan_text

    if not FederationDirectory.is_at(state):
        if any(state.glob("*.json")):
            raise UserError(
                f"there is no plan to serve: {state} holds a run without tickets",
                "give its --plan FILE, or another --state",
            )
        text, own = (
            plan_text(Wishes(state.resolve().name)),
            addresses(Addresses(), listen, advertise),
        )
        tell_of_founding(FederationDirectory.found(state, text, own))
    directory = FederationDirectory(state)
    return directory, addresses(directory.addresses(), listen, advertise)


def _node_with_tickets(
    make: Callable[..., BootstrapNode],
    directory: FederationDirectory,
    own: Addresses,
    limits: NodeLimits,
    plan: Plan,
    *,
    file: Path | None,
) -> BootstrapNode:
    from bootstrap.tickets.admissions import Admissions
    from peer.network.reach.relay import RelayLimits

    limits.keep(directory.path)  # only now does this process hold the directory
    rate = 1e6 * (limits.relay_limit or RELAY_LIMIT)
    admissions = Admissions(directory, own, RelayLimits(rate=rate), file)
    return make(plan, state=directory.run, admissions=admissions)


def check(plan: Annotated[Path, typer.Argument(help="Plan file.")]) -> None:
    """Say what a plan runs, or what is wrong with it."""
    checked = Plan.load(plan)
    check_plan(checked, central=True)
    plan_text(checked)
    warn_of_choice(checked)
    warn_of_idle_keys([checked])
    peers = f"{checked.n} peers" if checked.n else "any number of peers"
    print(
        f"{plan}: {checked.name} ({checked.method}, {checked.data}), {peers}, {rounds_of(checked)}"
    )


for _command in (init, invite, change, revoke, status, check, tree, theory):
    app.command()(_command)


def _log_results(results: Results, reports: Sequence[DeviceReport]) -> None:
    """Log the results for programs, which have no table to look at."""
    peers = {index: result.model_dump() for index, result in sorted(results.peers.items())}
    devices = [report.model_dump(mode="json") for report in reports]
    told = results.summary() | {"peers": peers, "devices": devices}
    logger.info("results", extra={"results": told})


def _credentials(federation: Path | None, key: Path | None) -> Credentials | None:
    """Return the node's credentials, None without any. Raises UserError when they do not fit."""
    if federation is None and key is None:
        return None
    if federation is None or key is None:
        raise UserError(
            "--federation and --key go together", "peer federation new makes federation and key"
        )
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials

    credentials = Credentials(IdentityKey.load(key), federation)
    if credentials.key.peer != credentials.federation.bootstrap.peer:
        raise UserError(f"{key} is not the key of the bootstrap node that {federation} names")
    return credentials
