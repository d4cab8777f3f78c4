"""The pretrained models of data.md run as written, on little data. They are downloaded."""

import csv
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from sklearn.datasets import load_sample_image

from peer.plan import Plan
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import free_port
from simulations.running.run import changed
from tests.support.warm.client import words_of

PAGE = (Path(__file__).parents[2] / "docs" / "reference/data.md").read_text(encoding="utf-8")
REQUESTS = {
    "billing": ["Wrong invoice", "Refund my payment", "My card was charged", "The price went up"],
    "access": ["Forgot my password", "Cannot log in", "Account locked", "The code never comes"],
    "shipping": ["Parcel is late", "Where is my delivery", "Box arrived broken", "Wrong address"],
}
pytestmark = pytest.mark.timeout(600)


def block(heading, kind="console"):
    return re.search(rf"## {heading}\n.*?```{kind}\n(.*?)```", PAGE, flags=re.S)[1]


@pytest.fixture(autouse=True)
def _as_a_user(tmp_path, monkeypatch, model_hub):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("PANMESH_CACHE", str(tmp_path / "cache"))


def run(text):
    """Run the commands of a block; return the lines of the last one, and those that the page
    shows."""
    shown = [line for line in text.splitlines() if not line.startswith("$ ")]
    farms, printed = [], ""
    with ExitStack() as stack:
        for line in re.findall(r"^\$ (.*)", text, flags=re.M):
            command = ["bash", "-c", f"exec {line}"] if ">" in line else words_of(line)
            if line.endswith(("# keeps running", "# at a farm")):
                process = stack.enter_context(subprocess.Popen(command))
                stack.callback(process.kill)
                farms += [process] * line.endswith("farm")
                continue
            assert [farm.wait(400) for farm in farms] == [0] * len(farms)
            printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    return printed.splitlines(), shown


@pytest.mark.release
def test_texts():
    Path("offices").mkdir()
    for office, endings in (("north", ("today", "again", "please")), ("south", ("now", "help"))):
        rows = [
            (subject, f"{subject}, {ending}. Thank you.", team)
            for team, subjects in REQUESTS.items()
            for subject, ending in product(subjects, endings)
        ]
        with Path(f"offices/{office}.csv").open("w", newline="") as file:
            csv.writer(file).writerows([("subject", "body", "team"), *rows])
    printed, shown = run(block("Example: texts").replace("--out runs", "--rounds 4 --out runs"))
    assert printed == shown
    predicted = [
        row["prediction"] for row in csv.DictReader(Path("teams.csv").read_text().splitlines())
    ]
    assert predicted == [team for team in REQUESTS for _ in range(12)]


@pytest.mark.ci("small")
@pytest.mark.parametrize("image_size", [70, None], ids=["small", "as written"])
def test_photographs(image_size):
    """Parts of scikit-learn's two photographs stand for the two classes."""
    rng = np.random.default_rng(0)

    def write(folder, photograph, count):
        Path(folder).mkdir(parents=True)
        whole = Image.fromarray(load_sample_image(photograph))
        for i, (left, top) in enumerate(rng.integers(0, 120, (count, 2)).tolist()):
            whole.crop((left, top, left + 400 + i, top + 300)).save(f"{folder}/{i}.jpg")

    for farm in ("north", "south"):
        write(f"{farm}/healthy", "flower.jpg", 6)
        write(f"{farm}/blight", "china.jpg", 6)
    write("new", "flower.jpg", 1)
    short = f"--rounds 4 --listen 127.0.0.1:{free_port()}"
    founding, _, later_steps = block("Example: photographs").partition("\n")
    run(founding.replace("--rounds 40", short))
    if image_size:
        file = Path("farms/plan.toml")
        file.write_text(changed(Plan.load(file), {"pretrained.image_size": image_size}).to_toml())
    printed, shown = run(later_steps)
    assert printed == shown


@pytest.mark.release
def test_three_live_peers_train_a_language_model_that_loads_without_panmesh():
    plan = block("LoRA", "toml").replace("rounds = 4", "rounds = 2")
    Path("notes.toml").write_text(plan)
    notes = product(("pump", "valve", "fan"), ("leaks", "hums", "stalls"), ("hot", "cold", "idle"))
    Path("notes.txt").write_text("".join("The {} {} when {}.\n".format(*own) for own in notes))
    run(block("LoRA"))
    first, *_, last = (row for row in read_metrics(Path("runs/notes")) if row.index == 0)
    assert last.metrics["perplexity"] < first.metrics["perplexity"]
    check = "\nimport sys; assert 'peer' not in sys.modules and model.peft_config['default'].r == 8"
    subprocess.run([sys.executable, "-c", block("LoRA", "python") + check], check=True)
    assert Path("adapter/adapter_model.safetensors").stat().st_size < 0.01 * 4 * 81_912_576
