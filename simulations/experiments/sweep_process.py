"""One run of a sweep, in a process of its own, which gets its folder and its options."""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, dataclass, field
from pathlib import Path

from peer.base.flower_app import FlowerApp
from peer.base.logs import collected_warnings, warn_once
from peer.base.sources import Sources
from peer.base.user_code import import_module
from peer.errors import UserError
from peer.storage.run_directory import read_json, write_json
from simulations.running.maker import ComputeOptions
from simulations.scenarios.run_scenario import Progress, run_scenario
from simulations.scenarios.spec.scenario import load


@dataclass(frozen=True)
class CellOptions:
    """What every run of a sweep gets beside its scenario.

    `modules` register methods and metrics. Peers are evaluated in every `evaluate_every`-th round
    (by default a fiftieth of all) and in the last.
    """

    compute: ComputeOptions = field(default_factory=ComputeOptions)
    modules: tuple[str, ...] = ()
    evaluate_every: int | None = None

    def to_json(self) -> str:
        """Return the text that `from_json` reads."""
        sources = self.compute.sources
        app = sources.flower and asdict(sources.flower.stored)
        compute = vars(self.compute) | {"sources": sources.texts._asdict()}
        return json.dumps(vars(self) | {"compute": compute, "flower": app})

    @classmethod
    def from_json(cls, text: str) -> CellOptions:
        """Return the options that `to_json` has written."""
        given = json.loads(text)
        app = given["flower"]
        flower = app and FlowerApp.of(app["folder"], app["run_config"], app["node_config"])
        sources = Sources(**given["compute"].pop("sources"), flower=flower)
        compute = ComputeOptions(**given["compute"], sources=sources)
        return cls(compute, tuple(given["modules"]), given["evaluate_every"])


def run_cell(folder: Path, options: CellOptions, progress: Progress | None = None) -> None:
    """Run the scenario `folder`.toml into `folder`, in this process alone. Raises UserError."""
    for module in options.modules:
        import_module(module, "--import")
    scenario = load(folder.with_suffix(".toml"))
    run_scenario(
        scenario,
        folder,
        compute=options.compute,
        progress=progress,
        workers=0,
        evaluate_every=options.evaluate_every or max(1, scenario.plan.rounds // 50),
        models=False,
        overwrite=True,  # what is finished of a sweep is not started again unless told
    )


def pass_on_outcome(folder: Path) -> None:
    """Warn of the notes of a process that has ended, and raise its UserError if it had one."""
    file = folder.with_suffix(".json")
    outcome = read_json(file)
    file.unlink()
    for note in outcome["notes"]:
        warn_once(note)
    if outcome["error"]:
        raise UserError(*outcome["error"])


def main() -> None:
    """Run a cell, and leave its notes and a person's mistake for `pass_on_outcome`."""
    folder = Path(sys.argv[1])
    mistake = None
    with collected_warnings() as notes:
        try:
            run_cell(folder, CellOptions.from_json(sys.argv[2]))
        except UserError as error:
            mistake = [error.message, error.hint]
    write_json(folder.with_suffix(".json"), {"notes": notes, "error": mistake})


if __name__ == "__main__":
    main()
