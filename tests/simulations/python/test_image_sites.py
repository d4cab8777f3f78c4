"""Each site may be a folder of images, with a module of the user's own."""

import shutil
from functools import partial

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from PIL import Image
from torch import nn
from typer.testing import CliRunner

from panmesh import UserError, run, simulate_sites, simulate_topology
from simulations.cli.main import app

pytestmark = pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
COLOURS = ["red", "green", "blue"]
SITES = {"south": COLOURS, "north": COLOURS[:2]}


def network():
    return nn.Sequential(nn.Conv2d(3, 3, 4), nn.Flatten())


quickly = partial(simulate_sites, model=network, size=4, methods="fedavg", rounds=10)


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    root = tmp_path_factory.mktemp("images")
    draw = np.random.default_rng(0)
    for site, colours in SITES.items():
        for band, colour in enumerate(colours):
            for number in range(8):
                folder = root / site / ("train" if number < 6 else "test") / colour
                folder.mkdir(parents=True, exist_ok=True)
                pixels = draw.integers(0, 50, (6, 6, 3), dtype=np.uint8)
                pixels[..., band] += 200
                Image.fromarray(pixels).save(folder / f"{number}.png")
    return {site: root / site for site in SITES}


def test_paths_pairs_and_the_command_agree_although_a_site_lacks_a_class(folders, tmp_path):
    result = quickly(folders, out=tmp_path / "call")
    assert result.plan.class_names == ("blue", "green", "red")
    scores = pd.DataFrame(result.scores).query("method == 'fedavg'")
    assert scores[["train", "test", "accuracy"]].to_numpy().tolist() == [[18, 6, 1], [12, 4, 1]]
    pairs = {site: (f"{folder}/train", folder / "test") for site, folder in folders.items()}
    assert quickly(pairs).scores == result.scores
    flags = f"--model {__name__}:network --size 4 --methods fedavg --rounds 10 --out {tmp_path}/cli"
    done = CliRunner().invoke(app, ["sites", *map(str, folders.values()), *flags.split()])
    assert done.exit_code == 0, done.output
    for name in ("scores.csv", "plan.toml"):
        assert (tmp_path / "cli" / name).read_text() == (tmp_path / "call" / name).read_text()


def test_graphs_and_real_peers_take_folders(folders):
    given = {
        "data": {site: str(folder / "train") for site, folder in folders.items()},
        "model": lambda: nn.Sequential(nn.Flatten(), nn.Linear(4, 3)),
        "size": 2,
        "colour": "grey",
    }
    plan = {"n": 2, "rounds": 1, "method": "fedavg"}
    assert len(simulate_topology(nx.path_graph(SITES), plan, **given).rows) == 2
    assert [result.site for result in run(plan, **given)] == [*SITES]
    assert run(plan, **given | {"data": folders["south"]}, dealt=True)[0].rounds == 1


def test_what_does_not_fit_is_named(folders):
    with pytest.raises(UserError, match="south has a folder of test images, and north has none"):
        quickly(folders | {"north": folders["north"] / "train"})
    with pytest.raises(UserError, match="there is no folder 'absent'"):
        quickly(folders | {"north": "absent"})
    with pytest.raises(UserError, match="size is for folders"):
        quickly([(np.eye(9), np.arange(9) % 2)] * 2)


def test_folders_with_any_numbers_as_names_are_as_many_classes(folders, tmp_path):
    for site, folder in folders.items():
        for colour, name in zip(SITES[site], ("1", "2", "10"), strict=False):
            shutil.copytree(folder / "train" / colour, tmp_path / site / name)
    result = quickly({site: tmp_path / site for site in folders}, rounds=1)
    assert result.plan.class_names == ("1", "10", "2")
