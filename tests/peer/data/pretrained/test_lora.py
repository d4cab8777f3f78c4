"""LoRA adapters: what is trained and sent, a language model's loss, and the export."""

import json
import math
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from typer.testing import CliRunner

from panmesh import export_model, load_model, simulate_sites
from peer.base.sources import Sources
from peer.data.pretrained import library
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from peer.learning.learner import digest, innermost, tensors_of
from peer.learning.modules import lora
from simulations.cli.main import app as simulate
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from tests.support.bases import (
    LANGUAGE,
    LORA,
    WORDS,
    base_plan,
    texts,
    write_photographs,
    write_texts,
)
from tests.support.trained import trained


@pytest.fixture
def table(tmp_path):
    return write_texts(tmp_path / "a.csv")


def loaded_by_peft(model, out):
    """Export an adapter, and load it by the expression that `peer export` prints."""
    import peft
    import transformers

    model.export(out, "peft")
    loader = model._forms.adapted().loader
    names = {"PeftModel": peft.PeftModel, loader: getattr(transformers, loader), "FOLDER": out}
    return eval(model.inputs_text().removeprefix("is an adapter: "), names).eval()


def test_a_language_models_loss_is_per_token_and_ignores_padding(base, table, tmp_path):
    from transformers import AutoTokenizer

    plan = base_plan(**LANGUAGE)
    model, scores = trained(plan, f"{table}#text=body", base("gpt2"))
    theirs = loaded_by_peft(model, tmp_path / "adapter")
    losses, counts = [], []
    for row in load_data(plan, f"{table}#text=body", model=base("gpt2")).test_x:
        ids = torch.tensor(row[row > 0] - 1).long()[None]
        losses.append(theirs(input_ids=ids, labels=ids).loss.item())
        counts.append(ids.shape[1] - 1)
    assert len(set(counts)) > 3
    assert scores.loss == pytest.approx(np.average(losses, weights=counts), rel=1e-5)
    assert scores.metrics == {"perplexity": pytest.approx(math.exp(scores.loss), rel=1e-5)}
    tokeniser = AutoTokenizer.from_pretrained(base("gpt2")[3:])
    ids = torch.tensor([[2, *tokeniser("the saw")["input_ids"]]])
    wanted = theirs.generate(input_ids=ids, max_new_tokens=32, do_sample=False, pad_token_id=0)
    assert model.predict("the saw").tolist() == [
        tokeniser.decode(wanted[0, 3:], skip_special_tokens=True)
    ]


def test_a_language_model_learns_its_topic_from_plain_lines(base, tmp_path):
    Path("a.txt").write_text("\n".join(text for _, text in texts(0, 80, ["tool"])))
    model, _ = trained(base_plan(**LANGUAGE, rounds=8), "text:a.txt", base("gpt2"))
    own, other = model.scores(["the saw axe drill", "the fig pear plum"])[:, 0]
    assert 2 * own < other
    assert model.predict("the saw")[0].split()[0] in WORDS["tool"]
    assert next(model.records(model.inputs(["the"]))) == ["row", "prediction", "perplexity"]


@pytest.mark.parametrize("kind", ["bert", "gpt2", "vit", "resnet"])
def test_a_classifier_learns_and_its_export_loads_without_panmesh(base, table, tmp_path, kind):
    from transformers import AutoImageProcessor, AutoTokenizer

    folder = base(kind)[3:]
    if kind in ("bert", "gpt2"):
        data, new = f"{table}#label=topic", "the saw axe"
        inputs = AutoTokenizer.from_pretrained(folder)(new, return_tensors="pt")
    else:
        data, new = write_photographs(tmp_path / "p"), Image.new("RGB", (9, 9), "red")
        inputs = AutoImageProcessor.from_pretrained(folder)(images=new, return_tensors="pt")
    model, scores = trained(base_plan(**LORA, rounds=10), data, base(kind))
    assert scores.accuracy > 0.8
    assert all(own.any() for name, own in model.arrays.items() if "lora_B" in name)
    theirs = loaded_by_peft(model, tmp_path / "adapter")(**inputs).logits.detach()
    np.testing.assert_allclose(theirs.softmax(dim=1), model.scores(new), atol=1e-5)
    assert json.loads(Path("adapter/card.json").read_text())["schema"]["class_names"]
    model.export(tmp_path / "m.safetensors", "safetensors")
    assert np.array_equal(load_model("m.safetensors").scores(new), model.scores(new))


def test_only_the_adapter_is_a_peers_own_and_a_process_holds_one_base(base, table):
    plan = base_plan(**LANGUAGE)
    first, second = (prepare(plan, i, data=table, model=base("gpt2"))[0] for i in range(2))
    assert {name: own.shape for name, own in tensors_of(first, first.initial()).items()} == {
        "transformer.h.0.attn.c_attn.lora_A.weight": (2, 32),
        "transformer.h.0.attn.c_attn.lora_B.weight": (96, 2),
    }
    frozen = [
        {p.data_ptr() for p in own._module._peft.parameters() if not p.requires_grad}
        for own in (first, second)
    ]
    assert frozen[0] == frozen[1]
    before = second.evaluate(second.initial())
    assert first.evaluate(first.fit(first.initial(), 1)).loss < before.loss
    assert second.evaluate(second.initial()) == before
    library._model.cache_clear()
    assert digest(prepare(plan, 0, data=table, model=base("gpt2"))[0]) == digest(second)


def test_a_batch_in_parts_has_the_gradient_of_the_whole(base, table, monkeypatch):
    def fitted(tokens):
        monkeypatch.setattr(lora, "TOKENS_AT_ONCE", tokens)
        learner, _ = prepare(base_plan(**LANGUAGE), 0, data=table, model=base("gpt2"))
        return learner.fit(learner.initial(), 1)

    np.testing.assert_allclose(fitted(3 * 48), fitted(10_000), atol=1e-4)


@pytest.mark.parametrize("method", ["auto", "cfl"])
def test_the_engine_agrees_with_the_reference_and_gives_a_verdict(base, table, method):
    keys = {"partition": {"kind": "natural", "clusters": 4}, "final": {"verdict": True}}
    plan = base_plan(**LANGUAGE, **keys, n=4, method=method, rounds=2)
    found = []
    for how in ({"reference": True}, {}):
        compute = ComputeOptions(
            **how, sources=Sources(data=f"{table}#group=topic", model=base("gpt2"))
        )
        with PopulationMaker(compute, workers=0) as maker:
            *_, last = maker.make(plan).run()
        found.append([row["metrics"]["perplexity"] for row in last])
        assert [row["verdict"].federated for row in last] == pytest.approx(found[-1])
    assert found[0] == pytest.approx(found[1], rel=1e-4)


def test_the_export_says_what_images_of_another_size_need(base, tmp_path):
    plan = base_plan(**LORA, rounds=1, pretrained={"image_size": 32})
    model, _ = trained(plan, write_photographs(tmp_path / "p"), base("vit"))
    assert model.inputs_text().splitlines()[1:] == [
        "give its image processor the arguments {'size': {'height': 32, 'width': 32}}",
        "give the model the arguments {'interpolate_pos_encoding': True}",
    ]


def test_the_models_of_a_laboratorys_run_are_exports(base, table, tmp_path):
    with PopulationMaker(
        ComputeOptions(sources=Sources(data=table, model=base("gpt2"))), workers=0
    ) as maker:
        run_population(base_plan(**LANGUAGE, rounds=1), tmp_path / "run", maker=maker)
    assert export_model("run/models/peer-001.safetensors", "adapter") == "peft"
    assert Path("adapter/adapter_config.json").is_file()


def test_what_cannot_be_adapted_or_exported_is_refused(base, table, tmp_path):
    with pytest.raises(UserError, match="no causal language model"):
        prepare(base_plan(**LANGUAGE), 0, data=table, model=base("bert"))
    plan = base_plan(**LANGUAGE | {"lora": {"targets": ["nothing"]}})
    with pytest.raises(UserError, match="takes no adapter"):
        prepare(plan, 0, data=table, model=base("gpt2"))
    model, _ = trained(base_plan(**LANGUAGE, rounds=1), table, base("gpt2"))
    with pytest.raises(UserError, match="exists and is no adapter"):
        model.export(tmp_path, "peft")
    with pytest.raises(UserError, match="not exported as a program"):
        model.export(tmp_path / "m.onnx", "onnx")


def test_texts_of_like_length_share_a_pass_within_the_limit_of_tokens(base, table):
    sources = Sources(f"{table}#text=body", base("gpt2"))
    learner, _ = prepare(base_plan(**LANGUAGE), 0, sources=sources)
    module = innermost(learner).module(learner.initial())
    lengths = torch.tensor([3, 200, 4, 12, 180, 3, 11, 190])
    x = (torch.arange(200) < lengths[:, None]).float()
    parts = [lengths[places].tolist() for places in module.parts_of(x)]
    assert parts == [[200, 190], [180], [12, 11], [4, 3, 3]]


@pytest.mark.ci
@pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
@pytest.mark.parametrize("interface", ["python", "command"])
def test_sites_can_be_simulated_with_lora(base, interface, tmp_path):
    frames = {
        name: pd.DataFrame(texts(seed, 40), columns=["topic", "body"])
        for seed, name in enumerate("abc")
    }
    if interface == "python":
        given = {"model": base("bert"), "text": ["body"], "plan": {"lora.rank": 2}}
        simulate_sites(frames, "topic", methods="auto,fedavg", rounds=3, out="out", **given)
    else:
        for name, frame in frames.items():
            frame.to_csv(f"{name}.csv", index=False)
        flags = f"--label topic --text body --model {base('bert')} --set lora.rank=2 --rounds 3"
        line = f"sites a.csv b.csv c.csv {flags} --methods auto,fedavg --out out"
        done = CliRunner().invoke(simulate, line.split())
        assert done.exit_code == 0, done.output
    scores = pd.read_csv("out/scores.csv")
    assert [*scores.method.unique()] == ["auto", "fedavg", "local", "best-alone"]
    assert pd.read_csv("out/curves.csv").query("method == 'auto'").notna().all(axis=None)
    model = load_model("out/models/auto/a.safetensors", model=base("bert"))
    assert loaded_by_peft(model, tmp_path / "adapter").peft_config["default"].r == 2
