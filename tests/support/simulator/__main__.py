"""Runs stories: `python -m tests.support.simulator 7 100:120`, or `--new 500` for unseen seeds."""

import argparse
import gc
import secrets
import sys
import tempfile
import time
import traceback
from pathlib import Path

from tests.support.simulator.promises import check
from tests.support.simulator.story import draw


def seeds_in(text):
    first, _, end = text.partition(":")
    return range(int(first), int(end or int(first) + 1))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seeds_in, help="SEED or FIRST:END")
    parser.add_argument("--new", type=int, default=0, metavar="COUNT", help="draw so many seeds")
    parser.add_argument("--log", action="store_true", help="print the logs of all hosts")
    options = parser.parse_args()
    first = secrets.randbelow(10**9)
    seeds = [
        seed for given in (*options.seeds, range(first, first + options.new)) for seed in given
    ]
    failed = []
    for number, seed in enumerate(seeds):
        began = time.process_time()
        with tempfile.TemporaryDirectory() as folder:
            try:
                outcome = (
                    f"passed, trace {check(draw(seed), Path(folder), show_log=options.log):.12}"
                )
            except Exception as error:
                traceback.print_exc(file=sys.stdout)
                outcome = f"FAILED: {error!r:.400}"
                failed.append(seed)
        print(f"seed {seed} ({time.process_time() - began:.1f} s): {outcome}", flush=True)
        if number % 10 == 0:  # spare the collector what has been imported by now
            gc.collect()
            gc.freeze()
    print(f"{len(seeds) - len(failed)} passed, {len(failed)} failed", *failed)
    return bool(failed)


sys.exit(main())
