"""An event loop in virtual time, which runs the processes of many hosts in one thread."""

import asyncio
import contextvars
import heapq
import itertools
import random
import weakref
from functools import partial

START = 1000.0
"""The monotonic clock at the beginning."""
_TURN = 1e-6
"""Seconds that a turn of the loop takes, so that a busy wait ends too."""
_LOOK = 1.0
"""Seconds after which slow training notices that its host has become faster."""


class Process:
    """One run of a program on a host. All that it schedules carries it in `PROCESS`."""

    def __init__(self, host, code=None):
        self.host = host
        self.code = code  # the owner's, as it was at the start
        self.trainings = 0  # how often it has trained a model
        self.blocked_since = None  # while slow training holds one of its threads
        self.is_killed = False
        self.deferred = None  # while it is suspended, the callbacks that have come due


PROCESS = contextvars.ContextVar("process")


class _Task(asyncio.Task):
    """A task whose hash is not its address in memory, so that sets of tasks keep their order."""

    def __init__(self, work, *, loop, **options):
        self._number = next(loop.numbers)
        super().__init__(work, loop=loop, **options)

    def __hash__(self):
        return self._number


class VirtualLoop(asyncio.BaseEventLoop):
    """Jumps to the next timer whenever nothing is ready. Its sockets are those of `network`."""

    def __init__(self, seed):
        super().__init__()
        self.now = START
        self.numbers = itertools.count(1)
        self.network = None
        self._rng = random.Random(f"threads {seed}")
        self._timers = []
        self._free_at = weakref.WeakKeyDictionary()
        self._queued = {}  # by a pool that slow training blocks, the work that has come due
        self.set_task_factory(lambda loop, work, **options: _Task(work, loop=loop, **options))

    def time(self):
        return self.now

    def call_at(self, when, callback, *arguments, context=None):
        timer = asyncio.TimerHandle(when, callback, arguments, self, context)
        heapq.heappush(self._timers, (when, next(self.numbers), timer))
        return timer

    def suspend(self, process):
        """Run nothing of a process, as after SIGSTOP."""
        process.deferred = process.deferred or []

    def resume(self, process):
        self._ready.extend(process.deferred or ())
        process.deferred = None

    def _run_once(self):
        timers = self._timers
        ready = self._ready
        if not ready and not self._stopping:
            assert timers, "every task waits, and no timer is set"
            self.now = max(self.now, timers[0][0])
        self.now += _TURN
        while timers and timers[0][0] <= self.now:
            ready.append(heapq.heappop(timers)[2])
        for _ in range(len(ready)):
            if not ready:  # `run_in_thread` has taken turns meanwhile
                break
            handle = ready.popleft()
            if handle._cancelled:
                continue
            process = handle._context.get(PROCESS)
            if process is not None and process.deferred is not None:
                process.deferred.append(handle)
            elif process is not None and process.host.processor and not process.is_killed:
                process.host.processor.submit(process, handle)
            else:
                handle._run()

    def _write_to_self(self):
        """No other thread needs to wake this loop."""

    def run_in_executor(self, pool, work, *arguments):
        """Run a thread's work at a drawn moment, and return its result at a later one. The work of
        one pool keeps its order, also behind slow training."""
        future = self.create_future()
        process = PROCESS.get()
        rate = 2 / process.host.work
        begins = self.now if pool is None else max(self.now, self._free_at.get(pool, 0))
        runs = begins + self._rng.expovariate(rate)
        ends = runs + self._rng.expovariate(rate)
        if pool is not None:
            self._free_at[pool] = ends

        def settle(how, outcome):
            if not future.done():
                how(outcome)

        def run():
            if future.done():
                return
            if pool in self._queued:
                self._queued[pool].append(run)
                return
            trainings = process.trainings
            try:
                finish = partial(settle, future.set_result, work(*arguments))
            except (Exception, SystemExit) as error:
                finish = partial(settle, future.set_exception, error)
            if process.trainings > trainings and process.host.training:
                self._block(pool, process, finish)
            else:
                self.call_at(ends, finish)

        self.call_at(runs, run)
        return future

    def _block(self, pool, process, finish):
        """Call `finish` and the pool's later work only once the host's training time is over."""
        began = process.blocked_since = self.now
        if pool is not None:
            self._queued[pool] = []

        def look():
            left = began + process.host.training - self.now
            if left > 0 and not process.is_killed:
                self.call_later(min(left, _LOOK), look)
                return
            process.blocked_since = None
            finish()
            for run in self._queued.pop(pool, ()):
                run()

        look()

    def run_in_thread(self, main):
        """Stand in for `asyncio.run` in the work of a thread, such as a command. All else goes on
        until the result is there."""
        assert asyncio.current_task() is None, "asyncio.run needs a thread of its own"
        task = self.create_task(main)
        while not task.done():
            self._run_once()
        return task.result()

    def add_reader(self, source, callback, *arguments):
        source.watch(callback, *arguments)

    def remove_reader(self, source):
        source.unwatch()

    def add_writer(self, _, callback, *arguments):
        """A send takes all bytes or fails, so the writer only has to hear of the failure."""
        self.call_soon(callback, *arguments)

    def remove_writer(self, _):
        """A writer is called only once."""

    async def sock_recv(self, connection, size):
        await connection.readable()
        return connection.recv(size)

    async def sock_accept(self, listener):
        await listener.readable()
        return listener.accept()

    async def sock_sendall(self, connection, content):
        connection.send(content)

    async def sock_connect(self, connection, address):
        await self.network.connect(connection, address)
