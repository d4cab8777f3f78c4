"""Notes reach the log once, and each collector every time."""

import threading
from concurrent.futures import ThreadPoolExecutor

from peer.base.logs import collected_warnings, warn_once


def test_concurrent_callers_hear_their_own_notes_each_time(caplog):
    together = threading.Barrier(4, timeout=60)

    def call(number):
        with collected_warnings() as notes:
            together.wait()
            for note in ("of all", f"of {number}", "of all"):
                warn_once(note)
            together.wait()
        return notes

    with ThreadPoolExecutor(4) as pool:
        for _ in range(2):
            assert [*pool.map(call, range(4))] == [["of all", f"of {n}"] for n in range(4)]
    assert sorted(caplog.messages) == ["of 0", "of 1", "of 2", "of 3", "of all"]


def test_an_outer_block_hears_inner_ones_and_its_workers():
    with collected_warnings() as outer, ThreadPoolExecutor(1) as worker:
        with collected_warnings() as inner:
            warn_once("inner")
        worker.submit(warn_once, "of a worker").result()
    warn_once("afterwards")
    assert (outer, inner) == (["inner", "of a worker"], ["inner"])
