"""A head on the features of a frozen base."""

import csv
import shutil
import sqlite3
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from typer.testing import CliRunner

from peer.base.sources import Sources
from peer.cli.main import app
from peer.data.dataset.partition import deal
from peer.data.dataset.splits import keep_sides
from peer.data.pretrained import features, library
from peer.data.pretrained.base import Base
from peer.data.pretrained.features import NORM
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from simulations.engine.pool import Engine
from simulations.running.maker import ComputeOptions, PopulationMaker
from tests.support.bases import base_plan, texts, write_photographs, write_texts
from tests.support.trained import trained


@pytest.fixture
def computed(monkeypatch):
    """The items whose features are computed, not taken from the cache."""
    items, compute = [], features.Encoder._of
    monkeypatch.setattr(
        features.Encoder,
        "_of",
        lambda own, item, turns: items.append(item) or compute(own, item, turns),
    )
    return items


def features_of(model, reads, items, **keys):
    return np.asarray(Base.of_plan(base_plan(**keys), model, reads).inputs(items))


def predict(*arguments):
    done = CliRunner().invoke(app, ["predict", "--state", "m.safetensors", *map(str, arguments)])
    assert done.exit_code == 0, done.exception
    return done.stdout.splitlines()


def test_features_of_texts_are_the_masked_mean_whatever_is_beside_them(base, tmp_path):
    from transformers import AutoModel, AutoTokenizer

    given, folder = [text for _, text in texts(0, 9)], base("bert")[3:]
    batch = AutoTokenizer.from_pretrained(folder)(given, padding=True, return_tensors="pt")
    states = AutoModel.from_pretrained(folder)(**batch).last_hidden_state.detach()
    pooled = (states * batch["attention_mask"][..., None]).sum(dim=1)
    ours = features_of(base("bert"), "text", given)
    np.testing.assert_allclose(ours, NORM * torch.nn.functional.normalize(pooled), atol=1e-4)
    shutil.rmtree(tmp_path / "cache")
    assert np.array_equal(features_of(base("bert"), "text", given[4:5]), ours[4:5])
    first = Path(shutil.copytree(folder, tmp_path / "first"))
    (first / "1_Pooling").mkdir()
    (first / "1_Pooling" / "config.json").write_text('{"pooling_mode_cls_token": true}')
    wanted = NORM * torch.nn.functional.normalize(states[:, 0])
    np.testing.assert_allclose(features_of(f"hf:{first}", "text", given), wanted, atol=1e-4)


@pytest.mark.parametrize("kind", ["vit", "resnet"])
def test_features_of_photographs_are_of_the_models_own_preprocessing(base, tmp_path, kind):
    from transformers import AutoImageProcessor, AutoModel

    folder = base(kind)[3:]
    upright = Image.fromarray(np.random.default_rng(0).integers(0, 255, (30, 20, 3), dtype="u1"))
    exif = Image.Exif()
    exif[0x0112] = 6
    upright.rotate(90, expand=True).save(tmp_path / "phone.png", exif=exif)
    pixels = AutoImageProcessor.from_pretrained(folder)(images=upright, return_tensors="pt")
    output = AutoModel.from_pretrained(folder)(**pixels)
    # The pooler that the vit lacks would have random weights.
    own = output.last_hidden_state[:, 0] if kind == "vit" else output.pooler_output.flatten(1)
    wanted = NORM * torch.nn.functional.normalize(own.detach())
    np.testing.assert_allclose(
        features_of(base(kind), "images", [tmp_path / "phone.png"]), wanted, atol=1e-4
    )
    larger = Base.of_plan(base_plan(pretrained={"image_size": 32}), base(kind), "images")
    assert library.Preprocessor(larger.card, larger.folder).shape == (3, 32, 32)
    assert not np.allclose(larger.inputs([upright]), wanted, atol=1e-4)


def test_features_are_computed_once_by_content_and_only_of_what_is_dealt(base, tmp_path, computed):
    plan = base_plan(partition={"train_per_peer": 3, "test_per_peer": 3})
    prepare(plan, 0, data=write_photographs(tmp_path / "a"), model=base("vit"), dealt=True)
    assert len(computed) == 1 + 3 + 3  # the first finds the number of features
    prepare(base_plan(), 0, data="images:a", model=base("vit"))
    (tmp_path / "a").rename(tmp_path / "b")
    prepare(base_plan(), 0, data="images:b", model=base("vit"))
    assert len(computed) == 1 + 30
    Image.new("RGB", (9, 9)).save(tmp_path / "b" / "red" / "0.png")
    prepare(base_plan(), 0, data="images:b", model=base("vit"))
    assert computed[31:] == [Path("b/red/0.png")]


def test_an_interrupted_pass_goes_on_and_a_damaged_cache_costs_only_time(
    base, tmp_path, computed, caplog
):
    class Interrupted(list):
        def __getitem__(self, row):
            self.asked = getattr(self, "asked", 0) + 1
            if self.asked > 70:  # 40 for the keys
                raise KeyboardInterrupt
            return super().__getitem__(row)

    given = [f"the {'saw ' * i}" for i in range(40)]
    with pytest.raises(KeyboardInterrupt):
        features_of(base("bert"), "text", Interrupted(given))
    computed.clear()
    whole = features_of(base("bert"), "text", given)
    assert 10 <= len(computed) <= 12
    (file,) = (tmp_path / "cache" / "features").iterdir()
    file.write_bytes(b"no database" * 100)
    assert np.array_equal(features_of(base("bert"), "text", given), whole)
    assert "features are computed at every start" in caplog.text


def test_only_a_head_is_trained_and_it_predicts_texts_files_and_folders(base, tmp_path):
    model, scores = trained(
        base_plan(), write_texts(tmp_path / "a.csv") + "#label=topic", base("bert")
    )
    assert scores.accuracy == 1
    assert {name: own.shape for name, own in model.arrays.items()} == {
        "0.weight": (4, 32),
        "0.bias": (4,),
    }
    model.export(tmp_path / "m.safetensors", "safetensors")
    topics, new = map(list, zip(*texts(1, 4), strict=True))
    frame = pd.DataFrame({"Body": new, "other": 1})
    for given in (new, np.array(new), frame, frame["Body"]):
        assert model.labels(model.predict(given)) == topics
    assert len(model.predict(pd.Series([new[0], None, ""]))) == 3
    frame.to_excel("new.xlsx", index=False)
    Path("new.txt").write_text("\r\n\r\n".join(new), encoding="utf-16")
    Path("letters").mkdir()
    for i, text in enumerate(new):
        Path(f"letters/{i}.txt").write_text(text.replace(" ", "\n"))
    assert predict("new.xlsx") == predict("new.txt") == topics
    assert predict("--text", new[1], "--text", new[0]) == topics[1::-1]
    assert predict("letters") == [f"letters/{i}.txt\t{topic}" for i, topic in enumerate(topics)]
    rows = [*csv.DictReader(predict("new.txt", "new.xlsx", "--csv"))]
    assert [(own["file"], own["row"], own["prediction"]) for own in rows][4] == (
        "new.xlsx",
        "0",
        "fruit",
    )
    model.export(tmp_path / "head.pt2", "torch")
    logits = torch.export.load("head.pt2").module()(torch.tensor(model.inputs(new)))
    assert logits.argmax(dim=1).tolist() == model.predict(new).tolist()


def test_photographs_are_predicted_by_folder_path_and_array(base, tmp_path):
    model, scores = trained(base_plan(), write_photographs(tmp_path / "a"), base("vit"))
    assert scores.accuracy == 1
    assert model.card.schema.class_names == ("green", "missing", "red")
    model.export(tmp_path / "m.safetensors", "safetensors")
    write_photographs(tmp_path / "new", 1, 2)
    lines = [line.split("\t") for line in predict("new")]
    assert len(lines) == 6
    (cache,) = Path("cache/features").iterdir()
    assert sqlite3.connect(cache).execute("SELECT COUNT(*) FROM features").fetchone() == (31,)
    assert all(Path(file).parent.name == label for file, label in lines)
    red = Image.open("new/red/0.png")
    for given in (
        np.asarray(red),
        "new/red/0.png",
        [Path("new/red/0.png")],
        red,
        np.asarray(red)[None] / 255,
    ):
        assert model.labels(model.predict(given)) == ["red"]


def test_the_text_column_is_found_or_asked_for(base, tmp_path, caplog):
    frame = pd.DataFrame(texts(0, 40), columns=["topic", "body"]).assign(author=["al", "bo"] * 20)
    frame.loc[3, "body"] = ""

    def data(options=""):
        frame.to_csv("a.csv", index=False)
        return load_data(base_plan(), f"a.csv#label=topic{options}", model=base("bert"))

    found = data()
    assert (found.base.columns, len(found.train_y) + len(found.test_y)) == (("body",), 39)
    assert "line 5: no text" in caplog.text
    frame["title"] = "the fig and a saw"
    with pytest.raises(UserError, match="which column holds the text") as refusal:
        data()
    assert "#text=body|title" in refusal.value.hint
    assert data("&text=title|body").base.columns == ("title", "body")
    with pytest.raises(UserError, match="only a pretrained model reads text"):
        load_data(base_plan(), "a.csv#label=topic&text=body")


def test_a_text_keeps_its_side_when_the_table_grows(base, tmp_path):
    def data(count):
        return load_data(
            base_plan(),
            write_texts(tmp_path / "a.csv", 0, count) + "#label=topic",
            model=base("bert"),
        )

    before, sides = keep_sides(data(40), None)
    after, _ = keep_sides(data(60), sides)
    assert np.array_equal(after.train_x[: len(before.train_x)], before.train_x)
    assert np.array_equal(after.test_x[: len(before.test_x)], before.test_x)


def test_regression_and_privacy_work_on_features(base, tmp_path):
    frame = pd.DataFrame(texts(0, 200), columns=["topic", "body"])
    frame.assign(price=100 + 50 * (frame.pop("topic") == "tool")).to_csv("a.csv", index=False)
    plan = base_plan(task={"kind": "regression"}, rounds=10)
    assert trained(plan, "a.csv#label=price", base("bert"))[1].metrics["r2"] > 0.7
    plan = base_plan(
        privacy={"noise": 1.0, "repeatable": True, "epsilon": 50},
        rounds=10,
        class_names=["100", "150"],
    )
    assert trained(plan, "a.csv#label=price", base("bert"))[1].accuracy > 0.85


def test_rotation_turns_the_images_before_their_features(base, tmp_path):
    x = np.random.default_rng(0).integers(0, 255, (20, 16, 16, 3), dtype="u1")
    np.savez("a.npz", x_train=x, y_train=np.arange(20) % 2, x_test=x[:2], y_test=[0, 1])
    plan = base_plan(n=4, partition={"kind": "rotation", "clusters": 4})
    turned = deal(load_data(plan, "a.npz", model=base("vit")), plan, 1, own=True).train_x
    assert np.array_equal(turned, features_of(base("vit"), "images", [*np.rot90(x, axes=(1, 2))]))


def test_the_engine_stacks_heads_and_agrees_with_the_reference(base, tmp_path):
    plan = base_plan(n=4, method="auto", partition={"kind": "label-swap", "clusters": 2})
    given = {
        "data": write_texts(tmp_path / "a.csv", 0, 200) + "#label=topic",
        "model": base("bert"),
    }
    with Engine(plan, workers=0, **given) as engine:
        assert engine.stacked
    models = []
    for how in ({"reference": True}, {"exact": True}):
        with PopulationMaker(ComputeOptions(**how, sources=Sources(**given)), workers=0) as maker:
            population = maker.make(plan)
            *_, last = population.run()
            models.append(np.array(population.exported))
        assert min(row["accuracy"] for row in last) > 0.9
    assert np.array_equal(*models)
