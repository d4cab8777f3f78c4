"""Hands what exists only in a program's memory to the processes that this program starts.

The pickle is in a file without a name, whose descriptor the children inherit. So no other program
can replace it, and a peer that is restarted reads it again.
"""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from peer.base.pickling import pickled, unpickled
from peer.base.sources import Sources, Texts, is_object
from peer.base.user_code import first_line, user_code_errors
from peer.errors import UserError
from peer.matching.registry import adopt_methods, own_methods
from peer.metrics.rows import METRICS, OwnMetric
from peer.plan import Plan
from peer.system.children import descriptor_of
from peer.system.memory import free_for_processes
from peer.wording import flag
from simulations.running.launcher import ARGUMENTS, ProcessInputs

FLAG = "--handover"
"""Names its handle in a child's command."""
_ARGUMENTS = dict(zip(Texts._fields, ARGUMENTS, strict=True))


@dataclass(frozen=True)
class Handover:
    """A program's own `methods` and `metrics` by name, and its `sources` if some are objects."""

    methods: Mapping[str, Callable[..., Any]] = field(default_factory=dict)
    metrics: Mapping[str, OwnMetric] = field(default_factory=dict)
    sources: Sources | None = None

    @classmethod
    def of(cls, plan: Plan, inputs: ProcessInputs) -> Handover:
        """Return what peers need beside their flags. Own methods may build on each other, so a
        plan that names one gets them all."""
        methods = own_methods()
        sources = inputs.sources if inputs.sources.has_objects else None
        return cls(methods if plan.method in methods else {}, dict(METRICS), sources)

    @property
    def parts(self) -> dict[str, object]:
        """Everything in it, by the name that a message gives it."""
        given = {name: getattr(self.sources, part, None) for part, name in _ARGUMENTS.items()}
        return {
            **{name: part for name, part in given.items() if is_object(part)},
            **{f"the method {name}": made for name, made in self.methods.items()},
            **{f"the metric {name}": function for name, function in self.metrics.items()},
        }


class Descriptors(NamedTuple):
    """From where the `peers` and the bootstrap `node` can `take` theirs; None if there is none."""

    peers: int | None = None
    node: int | None = None


NOTHING = Descriptors()


@contextmanager
def offered(plan: Plan, inputs: ProcessInputs) -> Iterator[Descriptors]:
    """Yield the descriptors of what a run's processes need, which are open during the block.

    Raises UserError, which names the part that cannot be pickled, or if the peers' copies do not
    fit into memory.
    """
    imported = _imported_by_name(inputs)
    room = free_for_processes() // (plan.n + 1)
    with ExitStack() as stack:

        def offer(handover: Handover) -> int | None:
            if not handover.parts:
                return None
            file = stack.enter_context(tempfile.TemporaryFile())
            file.write(_content(handover, imported, room))
            file.flush()
            return file.fileno()

        whole = Handover.of(plan, inputs)
        yield Descriptors(peers=offer(whole), node=offer(Handover(whole.methods)))


def take(handle: int) -> Sources | None:
    """In a child, register the methods and metrics that its parent has `offered`, and return the
    sources. Raises UserError."""
    hint = "put that code into a module which a new process can import"
    # All children share the descriptor's position, which a mapping does not use.
    with (
        mmap.mmap(descriptor_of(handle), 0, access=mmap.ACCESS_READ) as content,
        user_code_errors("a peer's process cannot load this program's objects", hint),
    ):
        handover: Handover = unpickled(content)
    adopt_methods(handover.methods)
    # Scores hold own metrics by position, so the order must be the program's.
    METRICS.clear()
    METRICS.update(handover.metrics)
    return handover.sources


def _imported_by_name(inputs: ProcessInputs) -> list[str]:
    """Return the modules that a child imports anyway. A copy of one would register twice."""
    paths = (getattr(inputs.sources, part) for part in Texts._fields)
    named = [path for path in paths if isinstance(path, str)]
    return [*inputs.modules, *(path.partition(":")[0] for path in named)]


def _content(handover: Handover, imported: Collection[str], most_bytes: int) -> bytes:
    other_backend = "take " + flag("backend", "virtual")
    try:
        return pickled(handover, imported, most_bytes)
    except MemoryError:
        raise UserError(
            "there is no room for a copy of the data in each peer's process",
            "name the data's file, or " + other_backend,
        ) from None
    except Exception as error:
        parts = handover.parts.items()
        culprits = (name for name, part in parts if not _can_be_pickled(part, imported))
        raise UserError(
            f"{next(culprits, 'an object')} cannot be sent to the peers' processes: "
            + first_line(error),
            "open files, locks and connections where they are used, or " + other_backend,
        ) from error


def _can_be_pickled(value: object, imported: Collection[str]) -> bool:
    try:
        pickled(value, imported)
    except Exception:
        return False
    return True
