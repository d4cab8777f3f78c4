"""Runs a coroutine with the simulator in place of clocks, sockets, threads and secret draws.

Only these patches make keys repeatable: no setting of the product can.
"""

import asyncio
import functools
import importlib
import os
import pkgutil
import random
import secrets
import socket
import sys
import time
import uuid
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import zmq.asyncio
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

import peer.network
from peer.base.logs import warn_once
from peer.network.reach import splice
from peer.network.security.identity import Signed
from tests.support.clocks import installed
from tests.support.simulator import network, zeromq
from tests.support.simulator.loop import PROCESS, Process, VirtualLoop

EPOCH = 1_900_000_000.0
"""The wall clock at which the monotonic one was zero."""


@contextmanager
def simulation(seed=0):
    """Put the simulator in place. The block may make one event loop, which runs in virtual time
    on a host of its own, with a loopback.

    An error that nobody awaits, in a callback or a task, fails the block.
    """
    loop = VirtualLoop(seed)
    loop.network = network.Network(loop, seed)
    unheard = []
    loop.set_exception_handler(lambda _, report: unheard.append(report))
    outside = PROCESS.set(Process(loop.network.add_host("test")))
    warn_once.cache_clear()
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(asyncio.events, "new_event_loop", lambda: loop)
            patch.setattr(asyncio, "run", loop.run_in_thread)
            _replace_sockets(patch)
            _replace_clocks(patch, loop)
            _replace_draws(patch, seed)
            # All hosts are in this process, and each would check the same signatures again.
            patch.setattr(Signed, "verify", functools.lru_cache(1024)(Signed.verify))
            yield
    finally:
        PROCESS.reset(outside)
    if unheard:
        raise AssertionError(unheard[0]) from unheard[0].get("exception")


def simulate(main, seed=0):
    """Return `await main()` in a `simulation`."""
    with simulation(seed), asyncio.Runner() as runner:
        return runner.run(main())


def simulated(test):
    """Let an asynchronous test run in virtual time, with its argument `seed` if it has one."""

    @functools.wraps(test)
    def run(*arguments, **named):
        simulate(lambda: test(*arguments, **named), named.get("seed", 0))

    return run


def _replace_clocks(patch, loop):
    real_time = time.time

    def wall_clock():  # a library that is imported meanwhile may keep this function
        if loop.is_closed():
            return real_time()
        process = PROCESS.get(None)
        return EPOCH + loop.now + (process.host.clock if process else 0.0)

    def stamp(descriptor):
        # Two writes may be minutes apart here, and yet fall into one tick of the file system.
        moment = time.time_ns() + next(loop.numbers) % 1000
        if os.utime in os.supports_fd:  # not on Windows
            os.utime(descriptor, ns=(moment, moment))

    patch.setattr(installed(), "virtual", loop)
    patch.setattr(time, "time", wall_clock)
    patch.setattr(time, "time_ns", lambda: int(wall_clock() * 1e9))
    patch.setattr(os, "fsync", stamp)


def _replace_sockets(patch):
    def forbidden(*_, **__):
        raise AssertionError("a real socket was used in a simulation")

    patch.setattr(socket, "getaddrinfo", network.getaddrinfo)
    patch.setattr(asyncio, "open_connection", network.open_connection)
    for method in ("connect", "connect_ex", "sendto"):
        patch.setattr(socket.socket, method, forbidden)
    patch.setattr(zmq.Socket, "connect", forbidden)
    for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
        patch.delenv(variable)
    sockets = {
        "socket": network.Socket,
        "create_server": network.create_server,
        "has_dualstack_ipv6": lambda: False,
    }
    queues = {"Socket": zeromq.MessageSocket}
    for library, replaced in ((socket, sockets), (zmq, queues)):
        stand_in = SimpleNamespace(**vars(library) | replaced)
        for module in _network_modules():
            if vars(module).get(library.__name__) is library:
                patch.setattr(module, library.__name__, stand_in)
    patch.setattr(zmq.asyncio, "Context", zeromq.Context)  # tests make one for several peers
    patch.setattr(splice, "_buffer", functools.cache(splice.Block))


@functools.cache
def _network_modules():
    found = pkgutil.walk_packages(peer.network.__path__, "peer.network.")
    return [importlib.import_module(module.name) for module in found]


def _replace_draws(patch, seed):
    rng = random.Random(f"secrets {seed}")
    random.seed(seed)

    def replace(module, name, seeded):
        real = getattr(module, name)

        def draw(*arguments):
            # Libraries draw when they are first imported, which a second run would not repeat.
            caller = sys._getframe(1).f_globals["__name__"]
            is_ours = caller.startswith(("peer.", "bootstrap.", "tests."))
            return (seeded if is_ours else real)(*arguments)

        patch.setattr(module, name, draw)

    replace(os, "urandom", rng.randbytes)
    replace(secrets, "token_bytes", rng.randbytes)
    replace(secrets, "token_hex", lambda size: rng.randbytes(size).hex())
    replace(secrets, "randbits", rng.getrandbits)
    names = random.Random(f"names {seed}")
    replace(uuid, "uuid4", lambda: uuid.UUID(bytes=names.randbytes(16), version=4))
    generate = classmethod(lambda kind: kind.from_private_bytes(rng.randbytes(32)))
    patch.setattr(Ed25519PrivateKey, "generate", generate)
    patch.setattr(X25519PrivateKey, "generate", generate)
