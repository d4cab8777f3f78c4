"""A peer of a scenario as a process of its own: a real peer with the hooks of its scenario.

`python -m simulations.scenarios.real.peer_process` is started by
`simulations.scenarios.real.processes` alone. Its standard input and output connect it with the
script runner (see `simulations.scenarios.real.control_messages`); the peer ends with its input.
"""

from __future__ import annotations

import argparse
import os
import sys
import tomllib
from pathlib import Path

from peer.base.logs import configure_logging
from peer.base.user_code import import_module
from peer.cli.process import end_on_signal, run_command
from peer.runtime.health.allocator import return_freed_memory
from peer.settings import PeerSettings
from simulations.scenarios.real import handover
from simulations.scenarios.real.scripted_peer import act
from simulations.scenarios.real.user_space_links import Aspect
from simulations.scenarios.spec.scenario import checked


def _take_line() -> tuple[int, int]:
    """Return descriptors of the standard input and output. From now on the user's code reads
    nothing, and what it prints goes to the log, since the script runner could not read it."""
    line = os.dup(sys.stdin.fileno()), os.dup(sys.stdout.fileno())
    with Path(os.devnull).open("rb") as nothing:
        os.dup2(nothing.fileno(), sys.stdin.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    return line


def main() -> None:
    """Run one peer of a scenario."""
    parser = argparse.ArgumentParser(description="One peer of a scenario; started by simulate.")
    parser.add_argument("--bootstrap", nargs=1, required=True)
    parser.add_argument("--scenario", type=Path, required=True)
    parser.add_argument("--index", type=int, required=True)
    parser.add_argument("--state", type=Path, required=True)
    parser.add_argument("--listen")
    parser.add_argument("--relay", action="store_true")
    parser.add_argument("--advertise")
    parser.add_argument("--emulate", default="")
    parser.add_argument("--data")
    parser.add_argument("--dealt", action="store_true")
    parser.add_argument("--model")
    parser.add_argument("--task")
    parser.add_argument("--train")
    parser.add_argument("--evaluate")
    parser.add_argument("--flower")
    parser.add_argument("--run-config", action="append")
    parser.add_argument("--node-config", action="append")
    parser.add_argument("--import", dest="modules", action="append", default=[])
    parser.add_argument("--evaluate-every", type=int, default=1)
    parser.add_argument(handover.FLAG, dest="handover", type=int)
    flags = vars(parser.parse_args())
    streams = _take_line()
    evaluate_every = flags.pop("evaluate_every")
    handle = flags.pop("handover")
    scenario_file = flags.pop("scenario")
    emulated = flags.pop("emulate")
    for module in flags.pop("modules"):
        import_module(module, "--import")
    sources = None if handle is None else handover.take(handle)
    configure_logging()
    return_freed_memory()
    # The other flags are those of any peer, and have the names of its settings.
    settings = PeerSettings.gather(config=None, insecure=True, **flags)
    if sources is not None:
        settings = settings.with_sources(sources)
        settings = settings.model_copy(update={"dealt": sources.data is not None})
    aspects = frozenset(Aspect(name) for name in emulated.split(",") if name)
    # A program's graphs may make a larger file than `load` accepts from a user.
    scenario = checked(tomllib.loads(scenario_file.read_text(encoding="utf-8")))
    end_on_signal(act(scenario, settings, aspects, streams=streams, evaluate_every=evaluate_every))


if __name__ == "__main__":
    run_command(main)
