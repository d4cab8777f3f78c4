"""A simulated federation, and what can happen to it: the real node and devices on their hosts.

    @simulated
    async def test_a_night_off(tmp_path):
        async with World(tmp_path, share="sums") as world:
            a, b, c = world.join("a", "b", "c")
            await world.until(lambda: a.has_model)
            await c.stop()

With `model="custom"` the sites are `Device`s, which have a torch module and arrays.
With `model="flower"` and the keys `story.OF_APP`, they are `AppDevice`s, which run a Flower app.
A failure shows the end of the log of all hosts.
"""

import asyncio
import contextlib
import contextvars
import copy
import io
import logging
import math
import shutil
import tomllib
from collections import deque

import pytest
import tomli_w

from bootstrap.cli.change import change
from bootstrap.cli.serving import serve, serve_directory
from bootstrap.server import BootstrapNode
from bootstrap.tickets.admissions import Admissions
from bootstrap.tickets.directory import Addresses, FederationDirectory
from bootstrap.tickets.example_table import example_of
from bootstrap.tickets.first_plan import Wishes, plan_text
from panmesh import Peer, PeerSettings, Plan, load_model
from peer.errors import UnreachableError
from peer.export.formats.app_arrays import app_arrays
from peer.joining.leaving import mark_left, tell_node
from peer.learning.blend.access import blend_stage_in, common_of
from peer.learning.flower.running import import_flower
from peer.learning.training.sklearn_learner import EstimatorLearner
from peer.network.reach.calls import DeniedError
from peer.plan.catalog import CUSTOM, FLOWER
from peer.plan.tables.data import TablePlan
from peer.storage.admission import Admission
from peer.storage.checkpoint import USABLE
from tests.support.simulator import samples, tables
from tests.support.simulator.app_folder import write_app
from tests.support.simulator.light import lighten
from tests.support.simulator.loop import PROCESS, START, Process
from tests.support.simulator.status import bootstrap_status, status_by_address

SHORT = {
    "rounds": 4,
    "until": "open",
    "model": "sklearn-sgd",
    "training": {"optimiser": "sgd", "steps": 2},
}
"""Where a world's plan differs from that of `bootstrap init`. Time-outs and pace do not."""
SHORT_OF_MODULE = {"rounds": 4, "until": "open", "training": {"steps": "auto from 2"}}
"""The same for `bootstrap init --model custom`."""
_YEAR = 365 * 86_400


class Machine:
    """A host with one program and its `state` directory.

    `error` is what the program last ended with by itself, which fails a test unless it `may_exit`.
    """

    def __init__(self, world, name, **link):
        self.world = world
        self.name = name
        self.host = world.network.add_host(name, **link)
        self.state = world.folder / name
        self.may_exit = False
        self.error = None
        self.code = None
        self.process = None
        self._task = None

    def __repr__(self):
        return self.name

    @property
    def is_running(self):
        return self._task is not None and not self._task.done()

    def run(self, work, process=None):
        """Return the task of a coroutine that runs as another process on this host."""
        context = contextvars.Context()
        context.run(PROCESS.set, process or Process(self.host, self.code))
        return self.world.loop.create_task(work, context=context)

    def start(self):
        assert not self.is_running
        self.world.note(f"{self} starts")
        self.error = None
        self.process = Process(self.host, self.code)
        self._task = self.run(self._main(), self.process)

    async def _main(self):
        try:
            await self.program()
        except Exception as error:
            if not self.process.is_killed:
                self.error = error
                self.world.note(f"{self} exits with {error!r}")
        finally:
            self.world.network.close_all(self.process)

    async def stop(self):
        """End the program as SIGTERM does."""
        if self.is_running:
            self.world.note(f"{self} is {'killed' if self.process.is_killed else 'stopped'}")
            self.world.loop.resume(self.process)
            self._task.cancel()
            await asyncio.wait([self._task], timeout=30)
            assert not self.is_running, f"{self} does not stop"

    async def kill(self):
        """End it as SIGKILL does: nothing that it sends or writes while it unwinds counts."""
        if self.is_running:
            self.process.is_killed = True
            self.world.network.close_all(self.process)
            before = self.back_up()
            await self.stop()
            shutil.rmtree(self.state, ignore_errors=True)
            before.rename(self.state)

    def suspend(self):
        self.world.note(f"{self} sleeps")
        self.world.loop.suspend(self.process)

    def resume(self):
        self.world.note(f"{self} wakes")
        self.world.loop.resume(self.process)

    async def sleep(self, seconds):
        self.suspend()
        await asyncio.sleep(seconds)
        self.resume()

    def back_up(self):
        """Return a copy of the state directory."""
        backup = self.world.folder / f"backup-{next(self.world.loop.numbers)}"
        self.state.mkdir(exist_ok=True)
        return shutil.copytree(self.state, backup)

    async def restore(self, backup):
        """Stop the program, and put a backup in place of its state. None deletes the state."""
        await self.stop()
        self.world.note(f"a backup of {self} is restored")
        shutil.rmtree(self.state)
        if backup is not None:
            shutil.copytree(backup, self.state)

    def logged(self, text):
        """Return the lines of this host's log that have a text."""
        return [line for name, line in self.world.log if name == self.name and text in line]


class Node(Machine):
    """The bootstrap node. `serving` is its present `BootstrapNode`."""

    serving = None

    @property
    def address(self):
        return f"{self.host.address}:7700"

    @property
    def directory(self):
        return FederationDirectory.find(self.state)

    async def program(self):
        if not self.world.has_tickets:
            self.serving = BootstrapNode(
                self.world.plan, listen=self.address, state=self.state, insecure=True,
                observable=True,
            )  # fmt: skip
            return await serve(self.serving, None)
        directory = self.directory

        def make(plan):
            admissions = Admissions(directory)
            self.serving = BootstrapNode(
                plan, listen="", state=directory.run, admissions=admissions
            )
            return self.serving

        return await serve_directory(directory, None, make, None)


class Site(Machine):
    """A device with its `table`. It starts with the `settings`; `peer` is its present `Peer`.
    `row` is that of its last round, which was of the plan's `generation`."""

    suffix = ".csv"

    def __init__(self, world, name, rows, *, is_opposed=False, **link):
        super().__init__(world, name, **link)
        self.table = world.folder / f"{name}{self.suffix}"
        self.is_opposed = is_opposed
        self.settings = {"data": str(self.table)}
        self.peer = None
        self.row = None
        self.has_learned_since_start = False
        self.verdict = None  # of its last renewal
        self.generation = 0
        self.write(rows)

    def write(self, rows, *, has_new_class=False):
        """Replace the data by so many rows, by a list of rows, or by the text of a table."""
        if isinstance(rows, int):
            rows = tables.rows_of(
                self.name, rows, is_opposed=self.is_opposed, has_new_class=has_new_class
            )
        self._store(rows)

    def _store(self, rows):
        tables.write(self.table, rows if isinstance(rows, str) else tables.text_of(rows))

    def slow_down(self, seconds):
        """Let each piece of work that trains block its thread so long, also after a restart.
        The event loop answers meanwhile."""
        self.world.note(f"the training of {self} takes {seconds} s")
        self.host.training = seconds

    def hang(self):
        self.slow_down(math.inf)

    def recover(self):
        self.slow_down(0)

    @property
    def is_too_slow(self):
        return self.host.training > self.world.plan.pace

    def set_clock(self, ahead):
        self.world.note(f"the clock of {self} is now {ahead} s ahead")
        self.host.clock = ahead

    def load_model(self, *, code=None, **options):
        """Return what `load_model` gives a program on this host, which may have other `code`."""
        context = contextvars.copy_context()
        context.run(PROCESS.set, Process(self.host, code or self.code))
        return context.run(load_model, self.state, **options)

    async def program(self):
        self.has_learned_since_start = False
        self.peer = Peer(PeerSettings(state=self.state, **self.settings), on_round=self._on_round)
        await self.peer.run()

    def _on_round(self, plan, row):
        self.generation = plan.generation
        self.row = row
        self.has_learned_since_start = True
        self.verdict = row.verdict or self.verdict

    @property
    def round(self):
        return 0 if self.row is None else self.row.t

    @property
    def rounds(self):
        """The driver of its rounds, while there is one."""
        return self.peer._rounds if self.is_running and self.peer else None

    @property
    def common(self):
        """The common models that it holds, while it runs."""
        return self.rounds and common_of(self.rounds.learner)

    @property
    def rows_in_use(self):
        """How many rows it trains and tests on. It must have come to its rounds."""
        data = blend_stage_in(self.rounds.learner)._data
        return len(data.train_y) + len(data.test_y)

    @property
    def classes(self):
        """The number of classes that it learns, while it does."""
        return self.rounds and self.rounds._recorder._schema.classes

    @property
    def has_model(self):
        """Whether it has a usable model of the federation's present plan."""
        return (self.state / USABLE).exists()

    async def leave(self):
        """Do as `peer leave` does, and tell whether the node has heard of it."""
        self.world.note(f"{self} leaves")
        self.may_exit = True
        mark_left(self.state)
        try:
            await self.run(tell_node(self.state, Admission.of(self.state)))
        except (UnreachableError, DeniedError):
            return False
        return True


class Device(Site):
    """A site with a module of its own. Its `samples` come in one of `samples.FORMS`."""

    suffix = ".npz"

    def __init__(
        self,
        world,
        name,
        rows,
        *,
        form="npz",
        has_signals=False,
        has_other_bits=False,
        **properties,
    ):
        from tests.support.simulator import own_code  # tables need no torch

        self.has_signals = has_signals
        super().__init__(world, name, rows, **properties)
        self.code = samples.Code(has_other_bits=has_other_bits, samples=self.table)
        # All hosts share one home, where a device keeps its floors under the name of its data.
        world.patch.setattr(own_code, f"read_{name}", own_code.read, raising=False)
        data = {
            "npz": f"npz:{self.table}",
            "function": f"{samples.OWN_CODE}:read_{name}",
            "dataset": own_code.Recordings(self),
        }
        self.settings = {"data": data[form], "model": f"{samples.OWN_CODE}:Net"}

    def _store(self, rows):
        self.is_spoiled = False
        self.samples = samples.samples_of(rows, are_signals=self.has_signals)
        samples.write(self.table, self.samples)

    def spoil(self):
        """Make the samples unreadable until the next `write`."""
        self.is_spoiled = True
        tables.write(self.table, "half a file")

    def install(self, *, width):
        """Give the module a layer of another width. A running program keeps the code it has."""
        self.world.note(f"{self} gets a module of width {width}")
        self.code = self.code._replace(width=width)


class AppDevice(Site):
    """A site that runs the Flower app of `counting_app`, and so does not read its table."""

    def __init__(self, world, name, rows, **properties):
        super().__init__(world, name, rows, **properties)
        config = {"name": name, "rows": rows, "is-opposed": self.is_opposed}
        self.settings = {"flower": write_app(world.folder / "app"), "node_config": config}
        self.is_closing = asyncio.Event()

    def load_model(self):
        """Return what an export has, since only the app can predict."""
        arrays = app_arrays(self.state, with_state=True)
        assert arrays is not None, "there is nothing to export"
        assert arrays.of_state, "the export lacks the app's state"
        return arrays

    async def kill_before_checkpoint(self, seconds):
        """Kill it when its model has left and its round is not stored, or after so many seconds."""
        self.is_closing.clear()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.is_closing.wait(), seconds)
        await self.kill()


class World(logging.Handler):
    """A running node in a `folder`. `wishes` are those of `bootstrap init`, and `keys` replace keys
    of its plan. Without `tickets` the sites join by address. `light` makes learning cheap.
    `log` has the last lines of all hosts, each with its host's name."""

    def __init__(self, folder, *, tickets=True, keys=None, light=True, **wishes):
        super().__init__()
        self._is_light = light
        self.folder = folder
        self.has_tickets = tickets
        self.loop = asyncio.get_running_loop()
        self.network = self.loop.network
        self.log = deque(maxlen=20_000)
        self.sites = {}
        self.clones = []
        self.patch = pytest.MonkeyPatch()
        self.node = Node(self, "node")
        text = short_plan(folder, wishes, keys or {})
        self.plan = Plan.from_toml(text)
        self.has_module = self.plan.model == CUSTOM
        self.has_app = self.plan.model == FLOWER
        if tickets:
            FederationDirectory.found(self.node.state, text, Addresses(listen=self.node.address))

    async def __aenter__(self):
        root = logging.getLogger()
        self._level = root.level
        root.setLevel(logging.INFO)
        self.patch.setattr(root, "handlers", [self])
        self.patch.setenv("XDG_STATE_HOME", str(self.folder / "home"))
        if self._is_light:
            lighten(self.patch)
        self._count_trainings(EstimatorLearner)
        if self.has_app:
            self._watch_apps()
        elif not self.plan.model.startswith("sklearn"):
            from peer.learning.training.torch_learner import TorchLearner

            self._count_trainings(TorchLearner)
        self.node.start()
        return self

    def _watch_apps(self):
        import_flower()
        from peer.learning.flower.learner import FlowerLearner

        enter_round = FlowerLearner.enter_round

        def told(learner, t):
            if site := self.sites.get(PROCESS.get().host.name):
                site.is_closing.set()
            enter_round(learner, t)

        self.patch.setattr(FlowerLearner, "enter_round", told)
        self._count_trainings(FlowerLearner)

    def _count_trainings(self, learner):
        """Let the loop know which pieces of work train, since only those can be slow."""
        fit = learner.fit

        def counted(*arguments, **named):
            if process := PROCESS.get(None):
                process.trainings += 1
            return fit(*arguments, **named)

        self.patch.setattr(learner, "fit", counted)

    async def __aexit__(self, _, error, __):
        if error is not None:
            error.add_note("\n".join(line for _, line in list(self.log)[-300:]))
            error.add_note("\n".join(sorted(_waits())))
        try:
            await asyncio.gather(*(machine.stop() for machine in self.machines + self.clones))
        finally:
            self.patch.undo()
            logging.getLogger().setLevel(self._level)
        if error is None:
            self.check_exits()

    @property
    def now(self):
        """Virtual seconds since the beginning."""
        return self.loop.now - START

    @property
    def machines(self):
        return [*self.sites.values(), self.node]

    def emit(self, record):
        process = PROCESS.get(None)
        if process is not None and not process.is_killed:
            self.note(f"{record.levelname} {self.format(record)}", process.host.name)

    def note(self, text, name="*"):
        self.log.append((name, f"{self.now:9.2f} {name:4} {text}"))

    def invite(self, name, rows=120, **properties):
        """Return a new site, which is not started. `properties` are its own and its `Host`'s."""
        kind = Device if self.has_module else AppDevice if self.has_app else Site
        site = self.sites[name] = kind(self, name, rows, **properties)
        if self.has_tickets:
            site.settings["bootstrap"] = [self.node.directory.invite(name, _YEAR).text()]
        else:
            site.settings |= {"bootstrap": [self.node.address], "insecure": True}
            site.settings |= {"listen": f"{site.host.address}:7800", "observable": True}
        return site

    def join(self, *names, **properties):
        """Invite and start sites, and return them."""
        sites = [self.invite(name, **properties) for name in names]
        for site in sites:
            site.start()
        return sites

    def clone(self, site):
        """Return a site on another host, with a copy of this one's state. It is not started."""
        clone = copy.copy(site)
        link = {name: getattr(site.host, name) for name in ("latency", "work", "is_hidden")}
        Machine.__init__(clone, self, f"{site}-{len(self.clones) + 2}", **link)
        self.note(f"the state of {site} is copied to {clone}")
        site.back_up().rename(clone.state)
        clone.code = site.code
        clone.host.clock = max(0.0, site.host.clock)
        clone.settings = site.settings.copy()
        if not self.has_tickets:
            clone.settings["listen"] = f"{clone.host.address}:7800"
        clone.has_learned_since_start = False
        self.clones.append(clone)
        return clone

    def revoke(self, site):
        self.note(f"{site} is revoked")
        self.node.directory.invitations.revoke(site.name)
        site.may_exit = True

    def change(self, **options):
        """Run `bootstrap change`."""
        self.note(f"the plan changes: {options}")
        with contextlib.redirect_stdout(io.StringIO()):
            change(self.node.state, **options)

    def edit_plan(self, **keys):
        """Replace keys in the node's plan.toml, as in `training={"lr": 0.02}`."""
        self.note(f"the plan is edited: {keys}")
        file = self.node.state / "plan.toml"
        tables.write(file, _with_keys(file.read_text(encoding="utf-8"), keys))

    async def status(self):
        """Return what the operator's status command says on the node's host."""
        if self.has_tickets:
            return await self.node.run(bootstrap_status(self.node.state))
        return await self.node.run(status_by_address(self.node.address))

    def cut(self, *machines):
        """Cut the links between these machines and all others."""
        self.note(f"{machines} are cut off")
        self.network.move([machine.host for machine in machines], machines[0].name)

    def heal(self, *machines):
        self.note(f"{machines} are connected again")
        self.network.move([machine.host for machine in machines], None)

    async def sent(self, machine, is_awaited, seconds=7200):
        """Return once a machine sends a message whose header `is_awaited`."""
        seen = asyncio.Event()

        def watch(host, header):
            if host is machine.host and is_awaited(header):
                seen.set()

        self.network.rules.append(watch)
        try:
            await asyncio.wait_for(seen.wait(), seconds)
        finally:
            self.network.rules.remove(watch)

    def check_exits(self):
        for machine in self.machines:
            if machine.error is not None and not machine.may_exit:
                raise AssertionError(f"{machine} has exited: {machine.error!r}") from machine.error

    async def until(self, condition, seconds=300):
        """Wait for a condition. It must hold within so many seconds, and nobody may exit."""
        began = self.now
        while not condition():
            self.check_exits()
            assert self.now < began + seconds, f"still waiting after {seconds} s"
            await asyncio.sleep(min(2.0, 0.05 + (self.now - began) / 50))

    async def wait(self, seconds):
        await asyncio.sleep(seconds)
        self.check_exits()


def _waits():
    """Yield where the rounds and the sums of each device are waiting."""
    for task in asyncio.all_tasks():
        calls = []
        awaited = task.get_coro()
        while task.get_name() in ("start", "service") and hasattr(awaited, "cr_await"):
            calls.append(awaited.cr_code.co_name)
            awaited = awaited.cr_await
        if calls:
            yield f"{task.get_name()} waits in {' > '.join(calls[-7:])}"


def short_plan(folder, wishes, keys):
    has_module = wishes.get("model") == CUSTOM
    has_own_data = has_module or wishes.get("model") == FLOWER
    roles = wishes.pop("roles", TablePlan() if has_own_data else TablePlan(label=tables.LABEL))
    wishes.setdefault("task", "classification")
    if wishes.get("epsilon"):
        example = folder / "example.csv"
        tables.write(example, tables.text_of(tables.rows_of("example", 200)))
        wishes["example"], _ = example_of(example, roles, wishes["task"], has_columns=True)
    text = plan_text(Wishes("simulated", roles, **wishes))
    return _with_keys(_with_keys(text, SHORT_OF_MODULE if has_module else SHORT), keys)


def _with_keys(text, keys):
    """Return the text of a plan with other keys. None removes one."""
    plan = tomllib.loads(text)
    for key, value in keys.items():
        plan[key] = plan.get(key, {}) | value if isinstance(value, dict) else value
    return tomli_w.dumps({key: value for key, value in plan.items() if value is not None})
