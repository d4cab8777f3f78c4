"""Has `subprocess` and `multiprocessing` ask the server for a fork, where one will do."""

import _posixsubprocess
import ctypes
import json
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections import namedtuple
from pathlib import Path

from tests.support.warm import WARM_PROGRAM

LONGEST = 1 << 17
"""Bytes of a request at most."""
SERVER = "warm-server"
"""The name of a server's process."""
MODULES = re.compile(r"(peer|bootstrap|simulations|tests\.peer)(\..+)?")
PROGRAMS = re.compile(
    r"from (\w+\.cli\.main|multiprocessing\.(spawn|forkserver)) import \w+; \w+\([^()]*\)"
)
SCRIPTS = {Path(sys.executable).with_name(name) for name in ("peer", "bootstrap", "simulate")}
SOAKED_PEER = Path(__file__).parents[2] / "soak" / "one_peer.py"
READ_AT_START = re.compile(
    r"PYTHON(?!PATH|SAFEPATH|UNBUF|BREAKPOINT)"
    r"|LANG|LC_|TZ$|OMP_|HF_(?!HUB_CACHE|HUB_OFFLINE)|LD_|ATEN_|MKL_CBWR|NPY_"
)
"""Variables that Python or a library reads once, so that a fork cannot have other values."""

_PR_SET_CHILD_SUBREAPER = 36
_fork_exec = _posixsubprocess.fork_exec
_Call = namedtuple(
    "_Call",
    "words executables close_fds passed cwd variables stdin to_stdin from_stdout stdout "
    "from_stderr stderr from_errors errors restore_signals new_session group gid gids uid umask "
    "preexec_fn",
)
"""The arguments of `_fork_exec`."""


def pair():
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


def words_of(line, folder=None, variables=None):
    """Return the words that a shell makes of a line. Without the shell, a start can be warm."""
    expansion = ["bash", "-c", rf"printf '%s\n' {line}"]
    return subprocess.check_output(expansion, cwd=folder, env=variables, text=True).splitlines()


def use(client):
    """Start processes through a client from now on, or as usual if it is None."""
    start = client.fork_exec if client else _fork_exec
    subprocess._fork_exec = _posixsubprocess.fork_exec = start


class Client:
    """One end of the connection to a server that was started with this process's variables."""

    def __init__(self, connection):
        self._connection = connection
        self._fixed = _fixed(os.environ)
        self._lock = threading.Lock()
        self._owner = os.getpid()

    def fork_exec(self, *arguments):
        """Start a process as the standard library's function does, and return its id."""
        call = _Call(*arguments[: len(_Call._fields)])
        variables = dict(os.environ)
        if call.variables is not None:
            variables = dict(os.fsdecode(line).split("=", 1) for line in call.variables)
        command = [*map(os.fsdecode, call.words)]
        namespace = None
        if command[:3] == ["ip", "netns", "exec"]:
            namespace, *command = command[3:]
        words = _words_for_python(command, variables)
        is_special = call.preexec_fn or call.uid or call.gid or call.umask >= 0
        if not words or is_special or _fixed(variables) != self._fixed:
            return _fork_exec(*arguments)
        if os.getpid() != self._owner:  # a fork of the owner cannot adopt the server's children
            return _fork_exec(*arguments)
        streams = enumerate((call.stdin, call.stdout, call.stderr))
        descriptors = {number: number if given < 0 else given for number, given in streams}
        descriptors |= {number: number for number in call.passed if number != call.errors}
        request = {
            "words": words,
            "namespace": namespace,
            "variables": variables,
            "cwd": str(Path(os.fsdecode(call.cwd or ".")).absolute()),
            "numbers": [*descriptors],
            "new_session": call.new_session,
            "group": os.getpgrp() if call.group < 0 else call.group,
        }
        return self._adopt(request | _inherited(), [*descriptors.values()])

    def _adopt(self, request, descriptors):
        """The server makes an orphan, and the kernel gives it to the nearest subreaper."""
        prctl = ctypes.CDLL(None).prctl
        answer, theirs = pair()
        with self._lock, answer:
            prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
            try:
                with theirs:
                    message = json.dumps(request).encode()
                    socket.send_fds(self._connection, [message], [theirs.fileno(), *descriptors])
                return int(answer.recv(LONGEST))
            finally:
                prctl(_PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


def read_at_start(variables):
    """Return those of the variables that a fork cannot change."""
    return {name: value for name, value in variables.items() if READ_AT_START.match(name)}


def _fixed(variables):
    """Return what a fork must have in common with its server: variables, and start-up code."""
    folders = filter(None, variables.get("PYTHONPATH", "").split(os.pathsep))
    files = (Path(folder, "sitecustomize.py") for folder in folders)
    return read_at_start(variables), next(filter(Path.exists, files), None)


def _words_for_python(command, variables):
    """Return the interpreter's arguments if the command is one of panmesh's, or else None."""
    program, *words = command
    if program != sys.executable:
        script = shutil.which(program, path=variables.get("PATH"))
        return [script, *words] if script and Path(script) in SCRIPTS else None
    match words:
        case ["-m", module, *_] | ["-P", "-m", module, *_] if MODULES.fullmatch(module):
            return words
        case ["-c", source, *_] if PROGRAMS.fullmatch(source):
            return words
        case [script, *_] if script == WARM_PROGRAM or Path(script) == SOAKED_PEER:
            return words
    return None


def _inherited():
    """Return what a new process would inherit from this one."""
    status = Path("/proc/self/status").read_text(encoding="utf-8")
    limits = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]
    return {
        "umask": int(re.search(r"Umask:\s+(\d+)", status)[1], 8),
        "limits": [(limit, resource.getrlimit(limit)) for limit in limits],
        "cores": [*os.sched_getaffinity(0)],
        "blocked": [*signal.pthread_sigmask(signal.SIG_BLOCK, [])],
        "ignored": [own for own in signal.Signals if signal.getsignal(own) is signal.SIG_IGN],
    }
