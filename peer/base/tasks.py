"""Asyncio tasks that run beside a block of code, and waiting with a time limit."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Any, TypeVar

from peer.errors import first_failure

Item = TypeVar("Item")
Start = Callable[[Coroutine[Any, Any, object], str], asyncio.Task[Any]]
"""Starts a coroutine as a task with a name."""

_blocks: ContextVar[tuple[list[BaseException], ...]] = ContextVar("background", default=())
"""The errors of the tasks of each `background` block around the running code, outermost first."""


@asynccontextmanager
async def background() -> AsyncIterator[Start]:
    """Yield a function that starts tasks, which are cancelled when the block ends.

    A task that fails ends the block. The error is raised by itself, not in an exception group.
    """
    running: dict[asyncio.Task[Any], None] = {}
    errors: list[BaseException] = []

    def note_end(task: asyncio.Task[Any]) -> None:
        del running[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            errors.append(error)

    def start(work: Coroutine[Any, Any, object], name: str) -> asyncio.Task[Any]:
        task = group.create_task(work, name=name)
        running[task] = None
        task.add_done_callback(note_end)
        return task

    outer_blocks = _blocks.get()
    _blocks.set((*outer_blocks, errors))
    try:
        async with asyncio.TaskGroup() as group:
            yield start
            for task in running:
                task.cancel()
    except BaseExceptionGroup as failures:
        failure = first_failure(failures)
        raise failure from failure.__cause__
    finally:
        _blocks.set(outer_blocks)


def errors_beside() -> list[BaseException]:
    """Return the errors of background tasks that are ending the blocks around the running code.

    That code itself sees only that it is cancelled.
    """
    return [error for errors in _blocks.get() for error in errors]


async def in_own_task(work: Callable[[], Coroutine[Any, Any, Item]], name: str) -> Item:
    """Return or raise what `await work()` would, but run it in a task of its own.

    Task groups cancel the task that they are in. This keeps their cancellations out of the calling
    task's `cancelling()`, which then counts only those from outside.
    """

    async def run() -> Item | SystemExit | KeyboardInterrupt:
        try:
            return await work()
        except (SystemExit, KeyboardInterrupt) as ending:
            return ending  # raised here, it would stop the loop before the caller has cleaned up

    outcome = await asyncio.create_task(run(), name=name)
    if isinstance(outcome, SystemExit | KeyboardInterrupt):
        raise outcome
    return outcome


async def wait_at_most(event: asyncio.Event, seconds: float | None) -> None:
    """Wait until an event is set, or for `seconds` if that is sooner; None sets no limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()


async def wait_and_clear(event: asyncio.Event, seconds: float | None) -> None:
    """Wait as `wait_at_most` does, and clear the event for the next time."""
    await wait_at_most(event, seconds)
    event.clear()
