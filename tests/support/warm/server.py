"""Imports the libraries named by its arguments, and forks for each request on standard input."""

import atexit
import ctypes
import fcntl
import gc
import importlib
import io
import json
import os
import re
import resource
import runpy
import signal
import socket
import sys
import tempfile
import time
import weakref
from pathlib import Path
from types import ModuleType

from tests.support.warm.client import LONGEST, SERVER, WARM_PROGRAM, Client, pair, use
from tests.support.warm.releases import preload, release_of, search_path

MOST_DESCRIPTORS = 64
NAME = Path("/proc/self/comm")
STANDARD_PATH = sys.path[2:]
"""Without the working directory and the one folder of the server's PYTHONPATH."""
STARTS_OTHERS = re.compile(
    rf"(-P )?-m simulations |-c from simulations|\S+/simulate |{WARM_PROGRAM}"
)


def next_request(connection):
    """Return a request and its descriptors. A server ends with its connection."""
    message, descriptors, *_ = socket.recv_fds(connection, LONGEST, MOST_DESCRIPTORS)
    if not message:
        os._exit(0)
    return message, descriptors


def close_all(descriptors):
    for descriptor in descriptors:
        os.close(descriptor)


def pass_on(connection):
    """Pass each request to a fork that serves one release. Return in that fork, with the release's
    folder and the connection of its requests."""
    servers = {}
    NAME.write_text(SERVER)
    while True:
        message, descriptors = next_request(connection)
        release = release_of(json.loads(message))
        if release not in servers:
            servers[release], theirs = pair()
            if not os.fork():
                close_all(descriptors)
                close_all(own.detach() for own in (connection, *servers.values()))
                return release, theirs
            theirs.close()
        socket.send_fds(servers[release], [message], descriptors)
        close_all(descriptors)


def serve(connection):
    """Return the interpreter's arguments in a fork for each request."""
    NAME.write_text(SERVER)
    while True:
        message, descriptors = next_request(connection)
        if not (between := os.fork()):
            connection.close()
            become_orphan()
            NAME.write_text("python")
            return take_over(json.loads(message), descriptors)
        close_all(descriptors)
        os.waitpid(between, 0)


def become_orphan():
    between = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == between:
        time.sleep(0.002)


def take_over(request, received):
    """Become the process that was asked for, and tell the parent its id."""
    numbers = request["numbers"]
    answer, *descriptors = (fcntl.fcntl(own, fcntl.F_DUPFD, max(numbers) + 1) for own in received)
    close_all(received)
    for number, descriptor in zip(numbers, descriptors, strict=True):
        os.dup2(descriptor, number)
        os.close(descriptor)
    if request["new_session"]:
        os.setsid()
    else:
        os.setpgid(0, request["group"])
    if request["namespace"]:
        with Path("/run/netns", request["namespace"]).open("rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
    os.chdir(request["cwd"])
    os.environ.clear()
    os.environ.update(request["variables"])
    os.umask(request["umask"])
    os.sched_setaffinity(0, request["cores"])
    for limit, values in request["limits"]:
        resource.setrlimit(limit, values)
    for number in request["ignored"]:
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, request["blocked"])
    os.write(answer, b"%d" % os.getpid())
    os.close(answer)
    return request["words"]


def with_own_server(words):
    """Give a program a server for its workers: a process can adopt only its own descendants."""
    if not STARTS_OTHERS.match(" ".join(words)):
        return words
    ours, theirs = pair()
    if os.fork():
        theirs.close()
        use(Client(ours))
        return words
    ours.close()
    os.setpgid(0, 0)
    with Path(os.devnull).open("r+b") as nothing:
        for number in range(3):
            os.dup2(nothing.fileno(), number)
    return serve(theirs)


def follow_variables():
    """Apply those variables that libraries read only once, but that a fork can still change."""
    for name, option in (("MALLOC_TRIM_THRESHOLD_", -1), ("MALLOC_MMAP_THRESHOLD_", -3)):
        if name in os.environ:
            ctypes.CDLL(None).mallopt(option, int(os.environ[name]))
    if hub := sys.modules.get("huggingface_hub.constants"):
        hub.HF_HUB_CACHE = os.environ.get("HF_HUB_CACHE", hub.HF_HUB_CACHE)
        hub.HF_HUB_OFFLINE = hub._is_true(os.environ.get("HF_HUB_OFFLINE"))


def open_streams():
    """Python chooses a stream's buffering when it starts, by what the stream is then."""
    is_unbuffered = bool(os.environ.get("PYTHONUNBUFFERED"))
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        former = getattr(sys, name)
        buffering = 0 if number and is_unbuffered else -1
        stream = io.TextIOWrapper(
            os.fdopen(number, "wb" if number else "rb", buffering, closefd=False),
            former.encoding,
            former.errors,
            newline="\n",
            line_buffering=name == "stderr" or os.isatty(number),
            write_through=is_unbuffered,
        )
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def interpret(words):
    """Do what `python WORDS` does."""
    sys.orig_argv = [sys.executable, *words]
    own, named = search_path(words, os.environ, str(Path.cwd()))
    sys.path[:] = [*own, *dict.fromkeys([*named, *STANDARD_PATH])]
    importlib.invalidate_caches()
    sys.modules["__main__"] = program = ModuleType("__main__")
    match words:
        case ["-m", module, *arguments] | ["-P", "-m", module, *arguments]:
            sys.argv = ["-m", *arguments]
            runpy._run_module_as_main(module)
        case ["-c", source, *arguments]:
            sys.argv = ["-c", *arguments]
            exec(source, vars(program))
        case [script, *_]:
            sys.argv = words
            runpy.run_path(script, run_name="__main__")


def abandon(modules):
    """Let the exit pass over the libraries: freeing them copies each page, for half a second."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(modules))
    for name in modules:
        if name.partition(".")[0] not in (*sys.stdlib_module_names, "__main__"):
            sys.modules.pop(name, None)
    libc = ctypes.CDLL(None)
    if hasattr(libc, "on_exit"):  # it comes after Python's own end, and before the destructors
        libc.on_exit(libc._exit, None)


def main():
    gc.disable()
    preloaded = {}
    atexit.register(abandon, preloaded)
    for library in sys.argv[1:]:
        importlib.import_module(library)
    for name in [name for name in sys.modules if name.partition(".")[0] == "tests"]:
        del sys.modules[name]  # an earlier release has its own
    connection = socket.socket(fileno=os.dup(0))
    connection.send(b"ready")
    release, connection = pass_on(connection)
    if release is not None:
        preload(release)
    preloaded.update(sys.modules)
    # At its exit a fork would take back each of torch's operators, and copy their pages for that.
    for finalizer in weakref.finalize._registry.values():
        if getattr(finalizer.func, "__module__", None) == "torch.library":
            finalizer.atexit = False
    gc.freeze()
    words = with_own_server(serve(connection))
    gc.enable()
    tempfile.tempdir = None
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed()
    if "torch" in sys.modules:
        sys.modules["torch"].default_generator.seed()
    follow_variables()
    open_streams()
    interpret(words)


if __name__ == "__main__":
    main()
