"""What kill -9 would leave of a directory at each moment of some work, found in one run of it."""

import multiprocessing
import shutil
import sys
import threading
from itertools import count

from tests.support.faults import OPERATIONS


def left_by_kills(work, directory, folder, operations=OPERATIONS):
    """Return copies of a directory: one before each file operation of `work` in it, and a last one.

    They lie in `folder`. A copy has only what the kernel has got, as the files of a killed process
    do. Killing a process for each moment would cost a fork of the test's process each time.
    """
    # An audit hook cannot be removed, so a child process gets it.
    child = multiprocessing.get_context("fork").Process(
        target=_work_and_copy, args=(work, directory, folder, operations)
    )
    child.start()
    child.join()
    assert child.exitcode == 0
    return sorted(folder.iterdir())


def distinct(moments):
    """Return one of each set of equal copies. Most operations only read, so many are equal."""
    return [*{_all_in(moment): moment for moment in moments}.values()]


def _all_in(folder):
    """Return every folder and file below a folder with its content, unfinished ones included."""
    return frozenset(
        (path.relative_to(folder), path.read_bytes() if path.is_file() else None)
        for path in folder.rglob("*")
    )


def _work_and_copy(work, directory, folder, operations):
    moments = count()
    one_thread = threading.RLock()
    is_copying = False

    def copy():
        nonlocal is_copying
        with one_thread:
            if not is_copying:  # copying has file operations, too
                is_copying = True
                shutil.copytree(directory, folder / f"{next(moments):04}")
                is_copying = False

    def hook(event, arguments):
        if event in operations and str(directory) in str(arguments[0]):
            copy()

    sys.addaudithook(hook)
    work()
    copy()
