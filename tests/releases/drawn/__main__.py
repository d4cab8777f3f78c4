"""Runs drawn programs under the last release and the checkout, and prints what has broken.

It exits with 1 if it finds a break. After Ctrl-C it prints what it has found so far.
"""

import argparse
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.releases.drawn.choices import draw
from tests.releases.drawn.comparing import failure_in
from tests.releases.drawn.corrections import CORRECTIONS, ROOT, breaks_in, last_release
from tests.releases.drawn.running import code_of, started_runner
from tests.releases.drawn.writing import files_of, write_program

COMMAND = "python -m tests.releases.drawn"
INTERRUPTED = 130


class Findings:
    """What the seeds have shown so far."""

    def __init__(self):
        self.compared = 0
        self.breaks = defaultdict(dict)
        """By kind and observation, the first difference of each seed."""
        self.refusals = defaultdict(list)
        """By exception, the seeds whose programs fail under the release."""

    def add(self, seed, choices, outputs, corrections):
        """Judge a seed's outputs, and return the result in a few words."""
        if failure := failure_in(outputs.old):
            self.refusals[failure.splitlines()[0]].append(seed)
            return "fails under the release"
        self.compared += 1
        breaks = breaks_in(outputs, choices, corrections)
        for difference in breaks:
            self.breaks[difference.kind, difference.observation].setdefault(seed, difference)
        return ", ".join(sorted({difference.kind for difference in breaks})) or "no break"

    def lines(self):
        """Yield the report."""
        for (kind, observation), by_seed in sorted(self.breaks.items()):
            seed, example = next(iter(by_seed.items()))
            yield f"\n{kind} in {observation}, with the seeds {_listed(by_seed)}"
            yield f"    seed {seed}, {example.place}: {example.old} became {example.new}"
        for failure, seeds in sorted(self.refusals.items()):
            yield f"\nnot compared, since the release fails: the seeds {_listed(seeds)}"
            yield f"    {failure}"
        broken = {seed for by_seed in self.breaks.values() for seed in by_seed}
        yield f"\n{len(broken)} of {self.compared} compared programs break."
        if broken:
            yield f"To see a program: {COMMAND} --show --seeds {min(broken)}"


def main(arguments=None):
    """Run the command, and return its exit code."""
    parser = _parser()
    options = parser.parse_args(arguments)
    if options.show:
        _show(options.seeds)
        return 0
    if options.out and options.out.is_file():
        parser.error(f"{options.out} is a file; give --out a folder")
    findings = Findings()
    try:
        _compare(options, findings)
    except KeyboardInterrupt:
        print(*findings.lines(), "The run was interrupted.", sep="\n")
        return INTERRUPTED
    print(*findings.lines(), sep="\n")
    return 1 if findings.breaks or not findings.compared else 0


def _parser():
    parser = argparse.ArgumentParser(COMMAND, description=__doc__)
    parser.add_argument(
        "--seeds", type=_seeds, default="0:20", help="such as 7,12 or 0:200; by default 0:20"
    )
    parser.add_argument(
        "--out", type=Path, help="keep each seed's program and its two outputs in this folder"
    )
    parser.add_argument("--show", action="store_true", help="print the programs, and run none")
    return parser


def _seeds(text):
    first, colon, end = text.partition(":")
    try:
        seeds = range(int(first), int(end)) if colon else [*map(int, text.split(","))]
    except ValueError:
        seeds = []
    if not seeds:
        raise argparse.ArgumentTypeError(f"{text} names no seed; write 7, 7,12 or 0:200")
    return seeds


def _show(seeds):
    for seed in seeds:
        choices = draw(seed)
        print(f"# seed {seed}: {choices}")
        for name, text in files_of(choices).items():
            print(f"\n# {name}\n{text}")


def _compare(options, findings):
    with (
        TemporaryDirectory() as release,
        TemporaryDirectory() as scratch,
        started_runner(Path(scratch)) as runner,
    ):
        released = code_of(last_release(), Path(release))
        for count, seed in enumerate(options.seeds, 1):
            choices = draw(seed)
            outputs = runner.outputs(choices, released, ROOT)
            if options.out:
                _keep(choices, outputs, options.out / str(seed))
            result = findings.add(seed, choices, outputs, CORRECTIONS)
            program = f"{choices.code}, {choices.call}, {choices.method}"
            print(f"{count}/{len(options.seeds)} seed {seed} ({program}): {result}", flush=True)


def _keep(choices, outputs, folder):
    write_program(choices, folder)
    (folder / "old.txt").write_text(outputs.old, encoding="utf-8")
    (folder / "new.txt").write_text(outputs.new, encoding="utf-8")


def _listed(seeds):
    return ",".join(map(str, seeds))


if __name__ == "__main__":
    sys.exit(main())
