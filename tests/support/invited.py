"""Federations with tickets on loopback: in this process, or as the commands that people type."""

import asyncio
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager

from bootstrap.server import BootstrapNode
from bootstrap.tickets.admissions import Admissions
from bootstrap.tickets.directory import Addresses, FederationDirectory
from panmesh import Peer, PeerSettings, Plan
from peer.joining.by_ticket import redeem
from peer.network.reach.overlay import Listening, address_of
from peer.network.security.identity import IdentityKey
from peer.network.security.membership_file import Card
from peer.network.wire.address import HostPort, parse_address
from peer.network.wire.coding import shared
from peer.network.wire.messages import Share
from peer.system.children import python_command
from simulations.engine import children
from simulations.running.launcher import UNSEEN, free_port
from tests.support.tables import clinic
from tests.support.waiting import until

HIDDEN = parse_address(f"{UNSEEN}:0", listening=True)
"""Where a device listens that nobody can dial."""
OPEN = HostPort("127.0.0.1", 0)


def table_plan(**keys):
    """Return a quick plan for `write_site`, without n."""
    quick = {
        "method": "panm-loss", "data": "own", "model": "sklearn-sgd", "rounds": 4,
        "table": {"label": "state"}, "final": {"verdict": False}, "network": {"linger": 5},
    }  # fmt: skip
    return Plan.model_validate(quick | keys)


def write_site(path, seed, rows=80, *, first=None):
    """Write a site's table, or its `first` rows; return the path as a spec."""
    table = clinic(seed, rows)[["age", "ward", "smoker", "blood pressure", "state"]]
    table[:first].to_csv(path, index=False)
    return str(path)


class Federation:
    """A bootstrap node with tickets, and the devices that a test adds."""

    def __init__(self, folder, plan, limits, host, start):
        self.folder, self.limits = folder, limits
        listen = Addresses(listen=str(HostPort(host, free_port())))
        self.directory = FederationDirectory.found(folder / "node", plan.to_toml(), listen, start)
        self.worker = ThreadPoolExecutor(1)
        self.stops, self.rows = {}, {}

    async def _keep(self, name, context, work):
        """Enter a context and run its work, in a task that `stop` ends."""
        entered = asyncio.Event()

        async def keep():
            async with context:
                entered.set()
                await work()

        task = self.stops[name] = asyncio.create_task(keep())
        await until(lambda: entered.is_set() or task.done())
        if task.done():
            task.result()
        return task

    async def serve(self, plan=None):
        self.admissions = Admissions(self.directory, limits=self.limits)
        self.node = BootstrapNode(
            plan or self.directory.plan(), listen="", state=self.directory.run,
            admissions=self.admissions,
        )  # fmt: skip
        await self._keep("node", self.node, self.node.serve)

    async def stop(self, name):
        task = self.stops.pop(name)
        task.cancel()
        await asyncio.wait([task])
        if not task.cancelled():
            task.result()

    async def overlay(self, name, listen=OPEN, *, key=None, content=b"hello", **listening):
        """Return the running overlay of a new member, which answers every request by `content`."""
        if key is None:
            key, ticket = IdentityKey.generate(), self.directory.invite(name, 60)
            self.admission = await redeem(ticket, ticket.addresses, key)

        async def answer(_):
            return shared(content)

        overlay = self.admission.overlay(key, Listening(listen, **listening))
        overlay.transport.router.otherwise = answer
        task = await self._keep(name, overlay, overlay.run)
        own = lambda: self.admissions.overlay.board.routes_of(key.peer)  # noqa: E731
        await until(lambda: task.done() or (own().relays and (own().direct or listen == HIDDEN)))
        return overlay

    def peer(self, name, *, ticket=True, **settings):
        """Start a real peer, by a new ticket unless it has joined before; return its task."""
        state = self.folder / name
        if ticket and not state.exists():
            settings["bootstrap"] = [self.directory.invite(name, 60).text()]
        rows = self.rows.setdefault(name, [])
        peer = Peer(
            PeerSettings(state=state, **settings),
            worker=self.worker,
            on_round=lambda _, row: rows.append(row),
        )
        self.stops[name] = asyncio.create_task(peer.run())
        return self.stops[name]

    async def until(self, condition, seconds=60):
        """Wait for a condition; a device that has failed meanwhile fails the test."""
        failed = lambda: [t for t in self.stops.values() if t.done() and t.exception()]  # noqa: E731
        await until(lambda: failed() or condition(), seconds)
        for task in failed():
            task.result()

    def round_of(self, name):
        return self.rows[name][-1].t if self.rows.get(name) else 0


@asynccontextmanager
async def federation(folder, plan=None, *, limits=None, host="127.0.0.1", start=None):
    made = Federation(folder, plan or table_plan(), limits, host, start)
    async with AsyncExitStack() as stack:
        stack.callback(made.worker.shutdown)
        await made.serve()
        try:
            yield made
        finally:
            for task in reversed(made.stops.values()):
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)


async def fetch(asker, asked, seconds=5.0, size=1000):
    """Return what one overlay gets from another, once it knows that one's routes."""
    peer = asked.credentials.key.peer
    await until(lambda: asker.board.routes_of(peer) == asked.board.routes_of(peer), 10)
    await until(lambda: asked.credentials.is_member(asker.credentials.key.peer), 10)
    address = address_of(Card.of(asked.credentials.key))
    _, chunks = await asker.transport.request(
        address, Share(digest=""), timeout=seconds, max_payload=size, of=peer
    )
    return b"".join(chunks)


def ways(asker, asked):
    """Return the ways of the tunnels in use from one overlay to another."""
    peer = asked.credentials.key.peer
    return {str(t.way) for t in asker.dialer.tunnels if t.peer == peer and not t.ended.is_set()}


class Terminal(ExitStack):
    """Runs `peer` and `bootstrap` in a folder; what is still running at the end is killed."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.running = folder, {}

    def run(self, module, *arguments, code=0, **variables):
        done = subprocess.run(
            [*python_command(module), *map(str, arguments)], cwd=self.folder, text=True,
            env=children.environment() | variables, capture_output=True, timeout=100, check=False,
        )  # fmt: skip
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def start(self, name, module, *arguments, within=list):
        """Start a command whose output goes to NAME.log; `within` puts it into a namespace."""
        with (self.folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                within([*python_command(module), *map(str, arguments)]), cwd=self.folder,
                env=children.environment() | {"OMP_NUM_THREADS": "1"}, stdout=log, stderr=log,
            )  # fmt: skip
        self.callback(process.wait)
        self.callback(process.kill)
        self.running[name] = process
        return process

    def stop(self, name, number=signal.SIGTERM):
        process = self.running.pop(name)
        process.send_signal(number)
        return process.wait(30)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text(encoding="utf-8")

    def wait(self, condition, seconds=120):
        """Return the seconds until a condition holds; no command may fail meanwhile."""
        began = time.monotonic()
        while not condition():
            failed = [name for name, own in self.running.items() if own.poll()]
            late = time.monotonic() > began + seconds
            logs = (f"{name}:\n{self.log(name)[-1500:]}" for name in failed or self.running)
            assert not (failed or late), "\n".join(logs)
            time.sleep(0.05)
        return time.monotonic() - began
