"""Which files of a base are taken, and when one is downloaded."""

import json
import shutil
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from panmesh import Plan, load_model
from peer.data.dataset.schema import difference
from peer.data.pretrained import files
from peer.data.pretrained.pooling import poolings
from peer.errors import UserError
from peer.learning.build import prepare
from peer.network.wire.description import describe, open_description
from peer.runtime.start.plan_check import check_plan
from simulations.running.launcher import free_port
from tests.support.bases import LORA, base_plan, put_into_hub_cache, write_photographs, write_texts
from tests.support.invited import Terminal
from tests.support.trained import trained

NAME = "hf:somebody/tiny"


@pytest.fixture
def data(tmp_path):
    return write_texts(tmp_path / "a.csv") + "#label=topic"


@pytest.fixture
def copied(base, tmp_path):
    return shutil.copytree(base("bert")[3:], tmp_path / "copy")


@pytest.fixture
def hub():
    """A hub on loopback that has no model; yields its address and the paths asked for."""
    asked = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            asked.append(self.path)
            self.send_error(404)

        do_HEAD = do_GET  # noqa: N815

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", asked
        server.shutdown()


@pytest.mark.ci
def test_a_plan_alone_downloads_nothing_and_a_failed_download_is_one_line(tmp_path, data, hub):
    (tmp_path / "plan.toml").write_text(base_plan(model=NAME).to_toml())
    address, asked = hub

    def error(*flags, hub=address):
        command = ["--plan", "plan.toml", "--index", 0, "--data", data, *flags]
        variables = {"HF_ENDPOINT": hub, "HF_HOME": str(tmp_path / "hf"), "HF_HUB_OFFLINE": "0"}
        told = Terminal(tmp_path).run("peer", *command, code=2, **variables).stderr
        lines = [line for line in told.splitlines() if " INFO " not in line]
        assert [line.split()[0] for line in lines] == ["error:", "hint:"], told
        return " ".join(lines)

    assert f"add --model {NAME}" in error()
    assert not asked
    assert "the hub has no such model" in error("--model", NAME)
    assert any("somebody/tiny" in path for path in asked)
    assert "refused" in error("--model", NAME, hub=f"http://127.0.0.1:{free_port()}")


def test_a_copy_and_the_hubs_cache_are_the_same_base(base, data, copied, tmp_path, monkeypatch):
    put_into_hub_cache(base("bert"), tmp_path / "hub", NAME[3:])
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "hub"))
    (copied / "README.md").write_text("no part of the model")
    plan = base_plan(model=NAME)
    cards = [prepare(plan, 0, data=data, model=own)[1] for own in (None, NAME, f"hf:{copied}")]
    assert cards[0].schema == cards[1].schema == cards[2].schema
    other = prepare(plan, 0, data=data, model=base("bert", 1))[1].schema
    assert open_description([describe(other)]) == other
    assert difference(other, cards[0].schema).theirs == f"the pretrained model {other.base}"


def test_the_tokenisers_settings_are_part_of_the_digest(copied):
    before = poolings(copied, "text", "", frozen=True).keys()
    (copied / "tokenizer_config.json").write_text('{"model_max_length": 4}')
    assert not poolings(copied, "text", "", frozen=True).keys() & before


def test_an_export_needs_the_base_that_it_was_trained_on(base, data, copied, tmp_path):
    trained(base_plan(), data, f"hf:{copied}")[0].export(tmp_path / "m.safetensors", "safetensors")
    copied.rename(tmp_path / "moved")
    with pytest.raises(UserError, match="which is not there"):
        load_model("m.safetensors").predict(["the saw"])
    with pytest.raises(UserError, match="was trained on"):
        load_model("m.safetensors", model=base("bert", 1))
    model = load_model("m.safetensors", model="hf:moved")
    assert model.labels(model.predict(["the saw axe drill"])) == ["tool"]


def set_config(folder, **keys):
    path = folder / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | keys))


def as_pickle(folder):
    (folder / "model.safetensors").rename(folder / "pytorch_model.bin")


def as_index_of_pickles(folder):
    as_pickle(folder)
    (folder / "model.safetensors.index.json").write_text(
        '{"weight_map": {"a": "pytorch_model.bin"}}'
    )


def with_own_code(folder):
    (folder / "mine.py").write_text("open('ran', 'w')")
    set_config(folder, model_type="mine", auto_map={"AutoConfig": "mine.C", "AutoModel": "mine.M"})


@pytest.mark.parametrize(
    ("spoil", "cause"),
    [
        (as_pickle, "no weights as safetensors"),
        (as_index_of_pickles, "no weights as safetensors"),
        (with_own_code, "own is never run"),
        (lambda folder: set_config(folder, attn_implementation="a/b"), "asks for kernels"),
        (lambda folder: set_config(folder, transformers_weights="x.bin"), "files of its own"),
        (
            lambda folder: set_config(folder, configuration_files=["config.4.json"]),
            "files of its own",
        ),
        (lambda folder: set_config(folder, part={"attn_implementation": "a/b"}), "kernels"),
        (lambda folder: (folder / "adapter_config.json").write_text("{}"), "an adapter"),
        (lambda folder: set_config(folder, num_hidden_layers=2), "lacks weights"),
        (lambda folder: (folder / "config.json").write_text("{"), "is damaged"),
        (lambda folder: (folder / "model.safetensors").write_text("cut"), "cannot load"),
        (lambda folder: (folder / "tokenizer.json").unlink(), "does not take text"),
    ],
)
def test_a_base_that_is_unsafe_or_incomplete_is_refused(copied, data, spoil, cause):
    spoil(copied)
    with pytest.raises(UserError, match=cause) as refusal:
        prepare(base_plan(), 0, data=data, model=f"hf:{copied}")
    assert "\n" not in refusal.value.message
    assert not Path("ran").exists()


def test_without_the_extra_one_line_says_how_to_install_it(base, data, monkeypatch):
    model = base("bert")
    monkeypatch.setattr(files, "find_spec", lambda name: None)
    with pytest.raises(UserError, match="need extra packages") as refusal:
        prepare(base_plan(), 0, data=data, model=model)
    assert "[pretrained]" in refusal.value.hint


def test_model_and_plan_must_fit(base, data, tmp_path):
    for plan, model, cause in (
        (base_plan(model="mlp"), base("bert"), "the plan's model is mlp"),
        (base_plan(model=NAME), "hf:another/one", "the plan's model is hf:somebody"),
        (base_plan(model=NAME), "nets:make", "the plan's model is hf:somebody"),
        (base_plan(), "hf:./gone", "neither a folder nor the name"),
        (base_plan(**LORA), "nets:make", r"\[lora\] needs a pretrained model"),
    ):
        with pytest.raises(UserError, match=cause):
            prepare(plan, 0, data=data, model=model)
    with pytest.raises(UserError, match="does not take images"):
        prepare(base_plan(), 0, data=write_photographs(tmp_path / "p"), model=base("bert"))


@pytest.mark.parametrize("name", ["hf:/etc", "hf:../a", "hf:~/a", "hf:a/b/c", "hf:", "nets:make"])
def test_a_plan_names_no_folder_and_no_code(name):
    with pytest.raises(UserError, match="goes into --model"):
        Plan.from_toml(f'n = 2\nmodel = "{name}"')


@pytest.mark.parametrize(
    ("keys", "cause"),
    [
        ({"privacy": {"noise": 1.0}}, "DP-SGD"),
        ({"final": {"blend": True}}, "no prior and no ensemble"),
        ({"lora": {"alpha": 4}}, "rank is missing"),
        ({"model": "mlp"}, "needs a pretrained model"),
    ],
)
def test_what_does_not_go_with_an_adapter(keys, cause):
    with pytest.raises(UserError, match=cause):
        check_plan(base_plan(**LORA | keys))


def test_a_users_module_hf_keeps_its_factories(tmp_path, monkeypatch):
    (tmp_path / "hf.py").write_text("from peer.compute.architectures import mlp as make")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        assert [*map(files.names_base, ("hf:make", "hf:gpt2"))] == [False, True]
    finally:
        sys.modules.pop("hf", None)
