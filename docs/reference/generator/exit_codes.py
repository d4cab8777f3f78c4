"""The page of the exit codes, whose numbers are the product's constants."""

from __future__ import annotations

import signal

from generator.markup import page, paragraph, table
from peer.cli.process import INTERRUPTED, LEFT_ALONE, READER_GONE, SUPERVISED, TRY_AGAIN, USER_ERROR
from simulations.cli.main import FAILED

SUCCEEDED = 0
UNCAUGHT_EXCEPTION = 1
"""Python's own code after a traceback."""
TERMINATED = 128 + signal.SIGTERM
KILLED = 128 + 9
"""What a shell reports after SIGKILL, for which Python has no name on Windows."""

CASES = (
    (
        SUCCEEDED,
        "The command has done its work. A running peer or node also exits so after SIGTERM.",
        "Nothing.",
    ),
    (
        FAILED,
        "`peer status` or `bootstrap status` has found a fault.",
        "[Look it up](status.md#findings).",
    ),
    (
        FAILED,
        "`peer health` has found no running peer or node. With `--ready`, the peer may also be "
        "alone or stuck.",
        "Start it, or ask `peer status`.",
    ),
    (FAILED, "A check of `peer doctor` has failed.", "Fix each line that says `failed`."),
    (
        FAILED,
        "Under `simulate`, a process has failed or has not ended in time, or a tracker has not "
        "received the whole run.",
        "Read the error. The logs of real peers stay in the run's folder `processes/`.",
    ),
    (READER_GONE, "The reader of the output has closed it, as `head` does.", "Nothing."),
    (
        UNCAUGHT_EXCEPTION,
        "There is a traceback: panmesh did not expect this error.",
        "Start the command again. If the error returns, report it with the traceback.",
    ),
    (
        USER_ERROR,
        "An option, a file, a plan or your code cannot be used.",
        "Follow the hint. A restart alone does not help.",
    ),
    (
        USER_ERROR,
        "panmesh's package `peer`, `bootstrap` or `simulations` hides yours of that name. Any "
        "Python script in this environment can get that error, even one without panmesh.",
        "Rename your folder or module, also in your imports.",
    ),
    (
        USER_ERROR,
        "The *state*, which is the directory of `--state`, is damaged, in use, of another plan or "
        "of a newer panmesh. Or the disk is full.",
        "Follow the hint, which may be to [restore a backup](../guides/consortium.md#back-up).",
    ),
    (
        USER_ERROR,
        "The device was revoked, or its state is a copy of a running device's.",
        "Join with a new ticket. Delete a copy's state first.",
    ),
    (
        USER_ERROR,
        "Training has diverged in all rounds.",
        "[Scale the inputs, or lower the learning rate]"
        "(../guides/troubleshooting.md#training-that-diverges).",
    ),
    (
        USER_ERROR,
        "A model is loaded with [other code](own-code.md#changed-code) than it was trained with.",
        "Give it its own code, or restart the device so that it trains the new one.",
    ),
    (
        USER_ERROR,
        "Status had nobody to ask, and no record to read.",
        "Check `--state` or `--bootstrap`.",
    ),
    (
        LEFT_ALONE,
        "A device has ended before its last round, since [the others were gone](running.md#outages)"
        ". It has a model.",
        "Start it again when they are back. If they have finished, raise the rounds first.",
    ),
    (
        TRY_AGAIN,
        f"The disk is full, and `{SUPERVISED}=1` is set, as in "
        "[the systemd units](../guides/fleet.md#systemd).",
        "Make room. The service starts again by itself.",
    ),
    (
        INTERRUPTED,
        "Ctrl-C has stopped the command.",
        "Repeat it. A peer or a node resumes from its state.",
    ),
    (
        KILLED,
        "The system has killed the process, mostly for lack of memory.",
        "[Allow more memory](performance.md#what-to-allow). In Compose, set `MEMORY_LIMIT`.",
    ),
    (
        TERMINATED,
        "SIGTERM has stopped a command that does not keep running, such as a simulation. Or a "
        "second one has ended a peer or a node at once.",
        "Repeat the command.",
    ),
)
"""Each case's code, what has happened, and what to do."""


def exit_codes_page() -> str:
    """Return the page of the exit codes."""
    opening = paragraph(
        "These codes hold for `peer`, `bootstrap` and `simulate`. "
        "[Troubleshooting](../guides/troubleshooting.md) helps where a command runs and still "
        "does not do what you want."
    )
    rows = [(str(code), event, remedy) for code, event, remedy in CASES]
    return page("Exit codes", [opening, table(("code", "what has happened", "what to do"), rows)])
