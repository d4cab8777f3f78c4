"""Repeat the tables of real devices in results.md: python docs/research/repeat/real_devices.py

It fetches the data with git and pip, prints each error as soon as it is known, and the tables last.
Finished runs are kept in --out and are not run again, so take a new folder for changed code.
"""

import argparse
import copy
import warnings
from collections.abc import Iterable, Mapping, Sequence
from functools import cache, partial
from itertools import product
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from device_baselines import BASELINES, answers_of
from device_data import DATA_SETS, INDEPENDENT, ORDINARY, TUNING
from device_matching import matched, precision_and_recall, with_groups
from device_modules import module_for
from device_search import FIRST_TRY, Choice, answers_by_ending, chosen
from device_sites import Sites, dealt, fingerprint
from device_steps import adam_step, plain_fedavg, shuffled
from device_table import CHOSEN, METHODS_COMPARED, STEPS_COMPARED, Results, run_name, table
from torch.utils.data import DataLoader, TensorDataset

import panmesh

METHODS = {
    "auto": "auto",
    "panm-loss": "panm-loss",
    "panm-grad": "panm-grad",
    "cfl": "cfl",
    "blended-fedavg": "fedavg",
}
"""The method of each of panmesh's lines."""
PLAN: dict[str, Any] = {"final.blend": True}
"""On these data it gives the results of the defaults."""
STEP_LINES = ["auto-step", "fedavg-step"]
"""A user's own step under `auto`, and under a plain FedAvg."""
LINES = [*METHODS, *BASELINES, *STEP_LINES]
USUAL_LINES = [line for line in LINES if line not in ("pooled", *STEP_LINES)]
ONLY_BY_NAME = ("wrists", "gestures", "parking", *ORDINARY)
USUAL_DATA = [data for data in DATA_SETS if data not in ONLY_BY_NAME]


def error_of(predictions: Iterable[torch.Tensor], sites: Sites) -> float:
    """Return 100 times the sites' mean share of wrong classes, or their mean RMSE.

    For its m test samples, a site has labels [m], probabilities [m, classes] or values [m, 1].
    """
    errors = []
    for predicted, site in zip(predictions, sites.values(), strict=True):
        truth = site.test.y
        if truth.is_floating_point():
            errors.append(float((predicted.flatten() - truth).square().mean().sqrt()))
        else:
            labels = predicted.argmax(dim=1) if predicted.ndim == 2 else predicted
            errors.append(float((labels != truth).float().mean()))
    return 100 * fmean(errors)


def method_errors(lines: Sequence[str], sites: Sites, seed: int) -> dict[str, dict[str, float]]:
    """Return the errors of some of panmesh's lines. One simulation trains alone only once for all
    of them, and no line depends on the others."""
    loaders = {
        name: (DataLoader(TensorDataset(*site.train)), DataLoader(TensorDataset(*site.test)))
        for name, site in sites.items()
    }
    methods = [METHODS[line] for line in lines]
    result = panmesh.simulate_sites(
        loaders, model=module_for(sites), methods=methods, seeds=seed, plan=PLAN
    )
    return {line: model_errors(result.models_by_method[METHODS[line]], sites) for line in lines}


def step_errors(line: str, sites: Sites, seed: int) -> dict[str, float]:
    module, rounds = module_for(sites), FIRST_TRY.rounds
    if line == "fedavg-step":
        torch.manual_seed(seed)
        network = plain_fedavg(module(), [site.train for site in sites.values()], adam_step, rounds)
        networks = [copy.deepcopy(network) for _ in sites]
        plain = error_of(answers_of(networks, [*sites.values()]), sites)
        for own, site in zip(networks, sites.values(), strict=True):
            adam_step(own.train(), shuffled(site.train), rounds + 1)
        return {CHOSEN: plain, "tuned": error_of(answers_of(networks, [*sites.values()]), sites)}
    loaders = {
        name: (shuffled(site.train), DataLoader(TensorDataset(*site.test), batch_size=256))
        for name, site in sites.items()
    }
    result = panmesh.simulate_sites(
        loaders, model=module, train=adam_step, methods="auto", seeds=seed, rounds=rounds
    )
    return model_errors(result.models, sites)


def model_errors(models: Mapping[str, Any], sites: Sites) -> dict[str, float]:
    said = [torch.as_tensor(models[name].predict(site.test.x)) for name, site in sites.items()]
    return {CHOSEN: error_of(said, sites)}


def baseline_errors(baseline: str, sites: Sites, choice: Choice, seed: int) -> dict[str, float]:
    answers = answers_by_ending(baseline, module_for(sites), [*sites.values()], choice, seed)
    errors = {ending: error_of(said, sites) for ending, said in answers.items()}
    return errors | {CHOSEN: errors[choice.ending]}


def searched(baseline: str, sites: Sites, has_prior: bool) -> dict[str, Any]:
    return chosen(baseline, module_for(sites), [*sites.values()], has_prior=has_prior)._asdict()


def groups_in(sites: Sites, seed: int) -> tuple[tuple[int, ...], ...]:
    return matched(sites, seed).groups


def prepared(data: str, downloads: Path) -> Sites:
    sites = DATA_SETS[data].prepare(downloads)
    if fingerprint(sites) != DATA_SETS[data].fingerprint:
        print(f"{data}: these samples differ from those on which results.md was measured.")
    return sites


def measure(data: str, options: argparse.Namespace, results: Results) -> None:
    """Run those lines and seeds of a data set that the results lack."""
    sites = prepared(data, options.downloads)
    samples = fingerprint(sites)
    kept_or_made = partial(results.kept_or_made, data, fingerprint=samples)

    @cache
    def of_methods(seed: int) -> dict[str, dict[str, float]]:
        lines = [line for line in options.lines if line in METHODS]
        lacking = [line for line in lines if not results.has(data, run_name(line, seed), samples)]
        return method_errors(lacking, sites, seed)

    def of_method(line: str, seed: int) -> dict[str, float]:
        return of_methods(seed)[line]

    for line in options.lines:
        if line in BASELINES:
            search = partial(searched, line, sites, has_prior=data in ORDINARY)
            choice = kept_or_made(f"{line}-settings", make=search)
            run = partial(baseline_errors, line, sites, Choice.from_json(choice))
        elif line in STEP_LINES:
            run = partial(step_errors, line, sites)
        else:
            run = partial(of_method, line)
        for seed in options.seeds:
            errors = kept_or_made(run_name(line, seed), make=partial(run, seed))
            print(f"{data}, {line}, seed {seed}: {errors[CHOSEN]:.2f}", flush=True)


def count_false_groups(options: argparse.Namespace, results: Results) -> None:
    """Print whether `auto` reports groups among sites whose samples were dealt at random."""
    have_groups = []
    for data in options.data:
        natural = prepared(data, options.downloads)
        for count in options.deal:
            for seed in options.seeds:
                sites = dealt(natural, count, seed)
                name = run_name(f"dealt{count}", seed)
                run = partial(groups_in, sites, seed)
                groups = results.kept_or_made(data, name, fingerprint(sites), run)
                if groups:
                    have_groups.append(len(groups) > 1)
                print(f"{data}, dealt to {count} sites, seed {seed}: {_said(groups)}", flush=True)
    print(f"\nGroups were reported in {sum(have_groups)} of {len(have_groups)} dealings.")


def planted_figures(sites: Sites, planted: int, seed: int) -> dict[str, Any]:
    found = matched(sites, seed)
    precision, recall = precision_and_recall(found.bags, planted)
    error = error_of(map(torch.as_tensor, found.answers), sites)
    return {"error": error, "precision": precision, "recall": recall, "groups": found.groups}


def find_planted_groups(options: argparse.Namespace, results: Results) -> None:
    """Print how well `auto` finds groups that are planted among the sites."""
    for data in options.data:
        natural = prepared(data, options.downloads)
        for count, seed in product(options.deal or [None], options.seeds):
            sites = with_groups(dealt(natural, count, seed) if count else natural, options.plant)
            name = run_name(f"planted{options.plant}-dealt{count or 0}", seed)
            run = partial(planted_figures, sites, options.plant, seed)
            found = results.kept_or_made(data, name, fingerprint(sites), run)
            print(
                f"{data}, {len(sites)} sites, seed {seed}: error {found['error']:.1f}, "
                f"precision {found['precision']:.2f}, recall {found['recall']:.2f}, "
                f"{_said(found['groups'])}",
                flush=True,
            )


def _said(groups: Sequence[Sequence[int]]) -> str:
    if len(groups) > 1:
        return f"groups of {', '.join(str(len(group)) for group in groups)} sites"
    return "no groups" if groups else "no test for groups was possible, so this does not count"


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", nargs="+", choices=DATA_SETS, default=USUAL_DATA)
    parser.add_argument("--lines", nargs="+", choices=LINES, default=USUAL_LINES)
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1])
    parser.add_argument("--downloads", type=Path, default=Path("runs/downloads"))
    parser.add_argument("--out", type=Path, default=Path("runs/devices"))
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--table", action="store_true", help="only print the finished runs")
    instead.add_argument(
        "--deal",
        nargs="+",
        type=int,
        metavar="N",
        help="deal each set's samples at random to N sites, and count the false groups of auto",
    )
    parser.add_argument(
        "--plant",
        type=int,
        metavar="GROUPS",
        help="give so many groups of sites other labels, and print how well auto finds them",
    )
    options = parser.parse_args(arguments)
    results = Results(options.out)

    if options.deal and min(options.deal) < 2:
        parser.error("--deal needs at least 2 sites")
    if options.plant:
        find_planted_groups(options, results)
        return
    if options.deal:
        count_false_groups(options, results)
        return
    if not options.table:
        for data in options.data:
            measure(data, options, results)
    titled = {"Tuning sets": TUNING, "Independent sets": INDEPENDENT, "Ordinary sizes": ORDINARY}
    for title, data_sets in titled.items():
        names = [data for data in data_sets if data in options.data]
        for comparison in METHODS_COMPARED, STEPS_COMPARED:
            if text := table(results, names, options.seeds, comparison):
                print(f"\n{title}\n\n{text}")


if __name__ == "__main__":
    torch.set_num_threads(1)  # another number of threads rounds sums differently
    warnings.simplefilter("ignore", panmesh.PanmeshWarning)
    main()
