"""Writes a program as text. It uses only public names, and runs by `python program.py`.

A program that is resumed runs twice in one folder, and goes on with the states or the study that it
finds there.
"""

import re
from collections import defaultdict
from pathlib import Path

from tests.releases.drawn.app_texts import app_files
from tests.releases.drawn.choices import WITH_EVALUATE, WITH_STEP
from tests.releases.drawn.code_texts import TABLE, samples_text, torch_parts

PROGRAM = "program.py"
RENEWAL = 2
"""The rounds by which a resumed program goes on."""

IMPORTS = """\
import os
from functools import partial
from pathlib import Path

import networkx as nx
import numpy as np
import observe
import panmesh
"""
TORCH_IMPORTS = """\
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

torch.manual_seed(0)
"""
APP_IMPORTS = """\
from app.drawn_app import score_of
from safetensors.numpy import load_file
"""

SITES = """\
result = panmesh.simulate_sites(
    {{f"site-{{site}}": data_of(site) for site in SITES}},
    methods={method!r}, rounds={rounds}, plan=plan, {arguments}
)
models = [*result.models.values()]
rows = [row for row in result.scores if row["method"] == {method!r}]
observe.value("scores", lambda: rows)
observe.value("predictions", lambda: result.predictions[:5])
observe.value("verdicts", lambda: [*result.verdicts.values()])
observe.value("verdict", lambda: result.verdict)
observe.value("groups", lambda: result.groups)
observe.attributes("result", result, {shown[SitesResult]!r})
"""
TOPOLOGY = """\
result = panmesh.simulate_topology(nx.cycle_graph(SITES), plan, {arguments})
observe.value("rows", lambda: result.rows)
observe.value("summary", lambda: result.summary)
observe.attributes("result", result, {shown[TopologyResult]!r})
"""
RUN = """\
results = panmesh.run(panmesh.Plan(**plan), state="states", {arguments})
observe.exactly("rounds", lambda: [peer.rounds for peer in results])
observe.value("score", lambda: [peer.score for peer in results])
observe.value("scores", lambda: [peer.scores[:2] for peer in results])
observe.attributes("peer", results[0], {shown[Result]!r})
"""
REPORTED = {
    "simulate_sites": '[row["accuracy"] for row in rows]',
    "simulate_topology": '[line["mean"] for line in result.summary]',
    "run": "[peer.score for peer in results]",
}
"""The score that each call reports."""
RESUMING = """\
is_resumed = os.path.exists("states")
plan |= {{"renew": {renewal}, "until": {later} if is_resumed else {rounds}}}
"""
STORED_MODEL = """\
if is_resumed:
    stored = panmesh.load_model(min(Path("states").glob("*0")){model})
    observe.exactly("stored model", lambda: [round(model_score(stored, 0), 3)])
"""
STORED_EXPORT = """\
if is_resumed:
    observe.exactly("stored export", lambda: [round(exported_score(), 3)])
"""

LOADING = "models = [panmesh.load_model(peer.state{model}) for peer in results]\n"
USING = """\
observe.score("predict", lambda: [model_score(models[site], site) for site in SITES])
observe.value("answers", lambda: models[0].predict({inputs}))
observe.attributes("model", models[0], {shown[LearnedModel]!r})
"""
USING_NETWORKS = """\
observe.value("class", lambda: models[0].network())
observe.exactly("tensors", lambda: models[0].network().state_dict())
observe.score("network", lambda: [network_score(models[site].network(), site) for site in SITES])
observe.value("module", lambda: models[0].module()(torch.zeros(3, 2, 16)))
"""
NETWORK_SCORE = """\
def network_score(network, site):
    return score_of(partial(answers_of, network), site)
"""
MODEL_SCORE = """\
def model_score(model, site):
    return score_of(model.predict, site)
"""
OUTPUTS_SCORE = """\
def model_score(model, site):
    return network_score(lambda x: torch.as_tensor(model.predict(x)), site)
"""
"""With a step and `evaluate`, `predict` gives the module's outputs as they are."""
USING_SAVED_FILES = """\
observe.score(
    "saved files",
    lambda: [score_of(np.load(f"saved-{site}.npz").values(), site) for site in SITES],
)
"""
USING_ESTIMATOR = """\
observe.score("estimator", lambda: [score_of(models[0].estimator().predict, 0)])
"""
EXPORTING = """\
observe.value("export", lambda: {exporter}.export("model.{form}"))
observe.score("exported", lambda: [exported_score()])
"""
EXPORTED_TENSORS = 'observe.files("exported tensors", lambda: observe.tensors_in("model.{form}"))\n'
LISTING = 'observe.files("files", lambda: sorted(os.listdir()))\n'


def files_of(choices):
    """Return the texts of a program's files, by their paths."""
    parts = [_imports(choices), *_definitions(choices), _plan(choices) + _call(choices)]
    parts.append(_uses(choices) + LISTING)
    files = {PROGRAM: "\n\n".join(parts)}
    if choices.code == "flower":
        files |= app_files(choices)
    return files


def write_program(choices, folder):
    """Write all that the program needs into a folder."""
    files = files_of(choices)
    files["observe.py"] = Path(__file__).with_name("observe.py").read_text(encoding="utf-8")
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text, encoding="utf-8")


def _shown():
    """Return the attributes that the last release's manual shows, as words by class."""
    facts = Path(__file__).parents[1].joinpath("surface.txt").read_text(encoding="utf-8")
    shown = defaultdict(list)
    for owner, attribute in re.findall(r"^name (\w+)\.(\w+)$", facts, re.MULTILINE):
        shown[owner].append(attribute)
    return {owner: " ".join(attributes) for owner, attributes in shown.items()}


def _has_module(choices):
    return choices.code not in ("built-in", "flower")


def _model_argument(choices):
    return ", model=Net" if _has_module(choices) else ""


def _imports(choices):
    further = {
        "built-in": "import pandas as pd\n",
        "flower": APP_IMPORTS,
        "lightning": f"import lightning\n{TORCH_IMPORTS}",
    }
    return IMPORTS + further.get(choices.code, TORCH_IMPORTS)


def _definitions(choices):
    parts = []
    if choices.code == "built-in":
        parts = [samples_text(choices), TABLE, MODEL_SCORE]
    elif _has_module(choices):
        parts = [samples_text(choices), *torch_parts(choices), NETWORK_SCORE]
        parts.append(OUTPUTS_SCORE if choices.code == "both" else MODEL_SCORE)
    if choices.export:
        parts.append(f"def exported_score():\n    return {_exported_score(choices)}\n")
    return parts


def _exported_score(choices):
    """Return the expression that scores the first site's export."""
    path = f'"model.{choices.export}"'
    if choices.export == "npz":
        return f"score_of(np.load({path}).values(), 0)"
    if choices.code == "flower":
        return f'score_of([load_file({path})[name] for name in "01"], 0)'
    if choices.export == "pt2" and choices.task == "two classes":  # it has two outputs for one
        outputs = f"torch.export.load({path}).module()(torch.as_tensor(x))"
        return f"score_of(lambda x: {outputs}.argmax(1), 0)"
    if choices.export == "pt2":
        return f"network_score(torch.export.load({path}).module(), 0)"
    if _has_module(choices):
        return f"network_score(panmesh.load_model({path}, model=Net).network(), 0)"
    return f"model_score(panmesh.load_model({path}), 0)"


def _plan(choices):
    """`simulate_sites` takes keys with dots, and the other calls take tables."""
    plan = dict(choices.keys)
    if choices.call == "simulate_sites":
        plan.pop("seed", None)  # it is an argument of that call
    else:
        plan = {"method": choices.method, "rounds": choices.rounds} | _nested(choices.keys)
    if choices.call == "run":
        plan |= {"n": choices.sites, "data": "own"}
    if choices.call == "run" and choices.code != "built-in":
        plan["model"] = "flower" if choices.code == "flower" else "custom"
    text = f"SITES = range({choices.sites})\nplan = {plan!r}\n"
    if choices.is_resumed and choices.call == "run":
        text += _resuming(choices)
    return text


def _resuming(choices):
    """Return what a fleet's program does before it goes on: it opens all that it has stored."""
    text = RESUMING.format(renewal=RENEWAL, rounds=choices.rounds, later=choices.rounds + RENEWAL)
    if choices.code != "flower":
        text += STORED_MODEL.format(model=_model_argument(choices))
    if choices.export:
        text += STORED_EXPORT
    return text


def _nested(keys):
    plan = {}
    for key, value in keys.items():
        table, _, name = key.rpartition(".")
        if table:
            plan.setdefault(table, {})[name] = value
        else:
            plan[name] = value
    return plan


def _call(choices):
    template = {"simulate_sites": SITES, "simulate_topology": TOPOLOGY, "run": RUN}[choices.call]
    arguments = ", ".join(_arguments(choices))
    text = template.format(
        method=choices.method, rounds=choices.rounds, arguments=arguments, shown=_shown()
    )
    text += _reported(choices)
    if choices.has_out:
        text += 'observe.results("out")\n'
    return text


def _reported(choices):
    """Return the line that observes the call's own score. A study has no other."""
    reported = REPORTED[choices.call]
    if choices.code in WITH_EVALUATE:
        has_score = choices.call != "simulate_sites"  # whose key is the measure's name
    else:
        has_score = choices.task != "number"
    if has_score:
        return f'observe.score("reported", lambda: {reported})\n'
    if choices.call == "simulate_topology":
        return f'observe.error("reported", lambda: {reported})\n'
    return ""


def _arguments(choices):
    if choices.code == "flower":
        yield 'flower="app"'
    elif choices.call != "simulate_sites":
        yield "data=[data_of(site) for site in SITES]"
    if choices.code == "built-in":
        yield 'label="y"'
    if _has_module(choices):
        yield "model=Net()" if choices.is_instance else "model=Net"
    if choices.code in WITH_STEP:
        yield "train=step"
    if choices.call == "simulate_sites" and "seed" in choices.keys:
        yield f"seeds={choices.keys['seed']}"
    if choices.code in WITH_EVALUATE:
        yield "evaluate=evaluate"
        yield 'direction="max"'
    if choices.code in WITH_EVALUATE and choices.measure == "by name":
        yield 'metric="quality"'
    if choices.task == "number" and choices.code != "both":
        yield 'task="regression"'
    if choices.has_out:
        yield 'out="out"'


def _uses(choices):
    """Return what the program does with the models."""
    text = USING_SAVED_FILES if choices.app_saves else ""
    if choices.call == "simulate_topology":
        return text
    if choices.code != "flower":
        text += _uses_of_models(choices)
    if choices.export:
        exporter = "results[0]" if choices.code == "flower" else "models[0]"
        text += EXPORTING.format(exporter=exporter, form=choices.export)
    # The tensors of any other export are internal: only `load_model` reads them.
    if choices.export and choices.code == "flower":
        text += EXPORTED_TENSORS.format(form=choices.export)
    return text


def _uses_of_models(choices):
    text = ""
    if choices.call == "run":
        text += LOADING.format(model=_model_argument(choices))
    if not _has_module(choices):
        return text + USING.format(inputs="table(0, TEST)", shown=_shown()) + USING_ESTIMATOR
    return text + USING.format(inputs="samples(0, TEST)[0]", shown=_shown()) + USING_NETWORKS
