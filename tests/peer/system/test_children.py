"""Children inherit what they are handed, and end when they are told to."""

import mmap
import os
import signal
import subprocess
import sys
from multiprocessing import Pipe

import psutil
import pytest

from peer.system import children
from tests.peer.system.helpers import VARIABLES, child

pytestmark = pytest.mark.quick

INHERIT = """
import mmap, sys
from peer.system import children
connection = children.connection_of(int(sys.argv[1]))
memory = mmap.mmap(children.descriptor_of(int(sys.argv[2])), 4)
print("ready")
memory[:] = connection.recv()
connection.send("written")
"""
WITH_A_CHILD = """
import subprocess, sys
own = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"])
print("ready")
print(own.pid)
own.wait()
"""
ECHO = "import sys\nfor line in sys.stdin.buffer: sys.stdout.buffer.write(line.upper())"
IN_A_LOOP = """
import asyncio, ctypes, sys, threading
from peer.cli.process import end_on_signal

async def work():
    try:
        print("ready")
        if sys.platform == "win32":  # a console calls this in a new thread, for either key
            kernel = ctypes.windll.kernel32
            kernel.SetConsoleCtrlHandler(None, False)
            threading.Timer(0.2, kernel.CtrlRoutine, [int(sys.argv[1])]).start()
        await asyncio.Event().wait()
    finally:
        print("cleaned up")

end_on_signal(work())
"""
CTRL_C, CTRL_BREAK = 0, 1


def test_a_child_shares_a_pipe_and_memory():
    ours, theirs = Pipe()
    descriptor = children.shared_memory(4)
    handles = theirs.fileno(), children.handle_of(descriptor)
    with ours, theirs, mmap.mmap(descriptor, 4) as memory:
        with child(INHERIT, *handles, handles=handles):
            ours.send(b"data")
            assert ours.recv() == "written"
        assert memory[:] == b"data"
    os.close(descriptor)


def test_a_kill_reaches_the_childs_own_children():
    with child(WITH_A_CHILD) as parent:
        grandchild = psutil.Process(int(parent.stdout.readline()))
        children.kill(parent.pid)
        # The output ends when its last writer has.
        assert parent.stdout.read() == b""
        assert parent.wait() != 0
    assert grandchild.pid != parent.pid


def test_a_line_carries_bytes_both_ways_and_then_the_end():
    with children.line_to_child() as (line, (reading, writing)):
        streams = {"stdin": reading, "stdout": writing, "stderr": subprocess.DEVNULL}
        process = children.start([sys.executable, "-u", "-c", ECHO], env=VARIABLES, **streams)
    with process, line, line.makefile("rb") as answers:
        line.sendall(b"a" * 20_000 + b"\n")
        assert answers.readline() == b"A" * 20_000 + b"\n"
        process.kill()
        assert answers.read() == b""


def test_a_child_sees_the_end_of_its_line():
    with children.line_to_child() as (line, (reading, writing)):
        streams = {"stdin": reading, "stdout": writing, "stderr": subprocess.DEVNULL}
        process = children.start([sys.executable, "-u", "-c", ECHO], env=VARIABLES, **streams)
    line.close()
    assert process.wait() == 0


@pytest.mark.parametrize(
    ("number", "key", "code"), [(signal.SIGTERM, CTRL_BREAK, 0), (signal.SIGINT, CTRL_C, 130)]
)
def test_a_process_that_is_asked_to_end_cleans_up(number, key, code):
    with child(IN_A_LOOP, key) as process:
        if sys.platform != "win32":
            children.signal_group(process.pid, number)
        assert process.stdout.read().strip() == b"cleaned up"
        assert process.wait() == code
