"""Runs drawn programs under two commits, and prints what the newer one breaks.

It exits with 1 if it finds a break. After Ctrl-C it prints what it has found so far.
"""

import argparse
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.releases.drawn.choices import draw
from tests.releases.drawn.comparing import failure_in
from tests.releases.drawn.corrections import ROOT, breaks_in, corrections_since
from tests.releases.drawn.running import started_runner
from tests.releases.drawn.writing import files_of, write_program

COMMAND = "python -m tests.releases.drawn"
CHECKOUT = "checkout"
SIMULATOR = "tests/support/hosted.py"
INTERRUPTED = 130


class Findings:
    """What the seeds have shown so far."""

    def __init__(self):
        self.compared = 0
        self.breaks = defaultdict(dict)
        """By kind and observation, the first difference of each seed."""
        self.refusals = defaultdict(list)
        """By exception, the seeds whose programs fail under the old commit."""

    def add(self, seed, choices, outputs, corrections):
        """Judge a seed's outputs, and return the result in a few words."""
        if failure := failure_in(outputs.old):
            self.refusals[failure.splitlines()[0]].append(seed)
            return "fails under the old commit"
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
            yield f"\nnot compared, since the old commit fails: the seeds {_listed(seeds)}"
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
    if options.old is None:
        parser.error("name the old commit, such as that of the last release")
    for commit in (options.old, options.new):
        if commit != CHECKOUT and _git("cat-file", "-e", f"{commit}^{{commit}}").returncode:
            parser.error(f"the history lacks {commit}; give a commit of `git log`, or {CHECKOUT}")
        if commit != CHECKOUT and _git("cat-file", "-e", f"{commit}:{SIMULATOR}").returncode:
            parser.error(f"{commit} has no {SIMULATOR}, which runs the programs; give a later one")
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
    parser.add_argument("old", nargs="?", help="the commit that the programs are written for")
    parser.add_argument(
        "new", nargs="?", default=CHECKOUT, help=f"a later commit, or by default {CHECKOUT}"
    )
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
    corrections = corrections_since("HEAD" if options.old == CHECKOUT else options.old)
    with TemporaryDirectory() as name, started_runner(Path(name)) as runner:
        old = _code_of(options.old, Path(name) / "old")
        new = _code_of(options.new, Path(name) / "new")
        for count, seed in enumerate(options.seeds, 1):
            choices = draw(seed)
            outputs = runner.outputs(choices, old, new)
            if options.out:
                _keep(choices, outputs, options.out / str(seed))
            result = findings.add(seed, choices, outputs, corrections)
            program = f"{choices.code}, {choices.call}, {choices.method}"
            print(f"{count}/{len(options.seeds)} seed {seed} ({program}): {result}", flush=True)


def _code_of(commit, folder):
    """Do what the fixture `code_of` does for the tests."""
    if commit == CHECKOUT:
        return ROOT
    folder.mkdir()
    subprocess.run(["tar", "x"], cwd=folder, input=_git("archive", commit).stdout, check=True)
    return folder


def _git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=False)


def _keep(choices, outputs, folder):
    write_program(choices, folder)
    (folder / "old.txt").write_text(outputs.old, encoding="utf-8")
    (folder / "new.txt").write_text(outputs.new, encoding="utf-8")


def _listed(seeds):
    return ",".join(map(str, seeds))


if __name__ == "__main__":
    sys.exit(main())
