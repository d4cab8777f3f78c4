"""Bases that differ from BERT, GPT-2 and ViT: transformers' own classes with tiny weights."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image
from typer.testing import CliRunner

from peer.cli.main import app
from peer.data.pretrained import feature_cache, files
from peer.data.pretrained.base import Base
from peer.data.pretrained.features import NORM
from peer.errors import UserError
from peer.learning.build import prepare
from peer.learning.from_samples import load_data
from tests.peer.data.pretrained.test_lora import loaded_by_peft
from tests.support.bases import LANGUAGE, LORA, SIZES, base_plan, write_photographs, write_texts
from tests.support.trained import trained

TEXTS = ["the saw axe", "a cat dog owl fox rome", "fig"]
PICTURE = Image.fromarray(np.random.default_rng(0).integers(0, 255, (16, 16, 3), dtype="u1"))
SMALL = SIZES | {"intermediate_size": 32, "initializer_range": 0.2}
TEXT = SMALL | {"vocab_size": 32, "max_position_embeddings": 48}
VISION = SMALL | {"image_size": 16, "patch_size": 4}


@pytest.fixture
def hf():
    import transformers

    return transformers


@pytest.fixture
def saved(base, tmp_path):
    """Returns the folder of a model, with the preprocessing of one of the usual tiny bases."""

    def saved(model, like):
        folder = Path(shutil.copytree(base(like)[3:], tmp_path / "base"))
        (folder / "generation_config.json").unlink(missing_ok=True)
        model.eval().save_pretrained(folder)
        return folder

    torch.manual_seed(0)
    return saved


def base_in(folder, reads, **keys):
    return Base.of_plan(base_plan(**keys), f"hf:{folder}", reads)


def assert_features(base, items, wanted):
    wanted = NORM * torch.nn.functional.normalize(torch.as_tensor(wanted).detach())
    np.testing.assert_allclose(np.asarray(base.inputs(items)), wanted, atol=1e-3)


def as_stored(base, reads):
    """Return the base of a model that release 4d309dc has trained, by that release's digest."""
    parts = [*map(files.file_digest, files.model_files(base.folder, reads, "")), "False"]
    return Base.of_card(replace(base.card, digest=files.digest_of(parts)))


def pixels(hf, folder):
    return hf.AutoImageProcessor.from_pretrained(folder)(images=PICTURE, return_tensors="pt")


def test_patches_without_a_class_token_are_averaged(hf, saved):
    folder = saved(model := hf.IJepaModel(hf.IJepaConfig(**VISION)), "vit")
    states, base = model(**pixels(hf, folder)).last_hidden_state, base_in(folder, "images")
    assert_features(base, [PICTURE], states.mean(dim=1))
    assert_features(as_stored(base, "images"), [PICTURE], states[:, 0])


def test_a_masked_autoencoder_sees_all_patches(hf, saved):
    folder = saved(hf.ViTMAEModel(hf.ViTMAEConfig(**VISION)), "vit")
    whole = hf.AutoModel.from_pretrained(folder, mask_ratio=0.0)(**pixels(hf, folder))
    assert_features(base_in(folder, "images"), [PICTURE], whole.last_hidden_state[:, 0])
    assert np.any(
        np.asarray(base_in(folder, "images", pretrained={"image_size": 24}).inputs([PICTURE]))
    )


def test_a_base_that_masks_only_in_pretraining_keeps_its_features(hf, saved):
    sizes = {"embed_dim": 8, "image_size": [16, 16], "depths": [1], "num_heads": [1]}
    sizes |= {"masked_unit_size": [2, 2], "masked_unit_attention": [True], "num_query_pool": 0}
    folder = saved(model := hf.HieraModel(hf.HieraConfig(mask_ratio=0.6, **sizes)), "vit")
    assert_features(base_in(folder, "images"), [PICTURE], model(**pixels(hf, folder)).pooler_output)


@pytest.mark.parametrize("keys", [{}, LORA])
def test_a_base_that_draws_random_numbers_is_refused(base, hf, monkeypatch, tmp_path, keys):
    forward = hf.BertModel.forward

    def noisy(model, *given, **named):
        output = forward(model, *given, **named)
        for own in (output.last_hidden_state, output.pooler_output):
            own.add_(torch.randn_like(own))
        return output

    monkeypatch.setattr(hf.BertModel, "forward", noisy)
    data = write_texts(tmp_path / "a.csv") + "#label=topic"
    with pytest.raises(UserError, match=r"other \w+ each time"):
        prepare(base_plan(**keys), 0, data=data, model=base("bert"))


@pytest.mark.parametrize("kind", ["CLIP", "Siglip"])
def test_of_two_towers_that_of_the_images_is_taken(hf, saved, kind):
    config = getattr(hf, f"{kind}Config")(text_config=TEXT, vision_config=VISION)
    folder = saved(model := getattr(hf, f"{kind}Model")(config), "vit")
    wanted = model.vision_model(**pixels(hf, folder)).pooler_output
    assert_features(base_in(folder, "images"), [PICTURE], wanted)


@pytest.mark.parametrize(
    ("mode", "is_dense", "prompt"),
    [
        ("lasttoken", False, None),
        ("max", False, None),
        ("weightedmean", False, None),
        (("cls", "mean"), False, None),
        ("mean", True, None),
        ("mean", False, "rome oslo "),
    ],
)
def test_features_are_those_of_sentence_transformers(base, tmp_path, mode, is_dense, prompt):
    from sentence_transformers import SentenceTransformer
    from sentence_transformers.sentence_transformer import modules

    layers = [modules.Transformer(base("bert")[3:]), modules.Pooling(32, mode, not prompt)]
    layers += [modules.Dense(32, 5), modules.Normalize()] * is_dense
    prompts = {"prompts": {"it": prompt}, "default_prompt_name": "it"} if prompt else {}
    prompts["truncate_dim"] = 8 if mode == "max" else None
    theirs = SentenceTransformer(modules=layers, device="cpu", **prompts)
    theirs.save(str(tmp_path / "st"), create_model_card=False)
    ours = base_in(tmp_path / "st", "text")
    assert_features(ours, TEXTS, theirs.encode(TEXTS))
    mean = np.asarray(Base.of_plan(base_plan(), base("bert"), "text").inputs(TEXTS))
    assert_features(as_stored(ours, "text"), TEXTS, mean)


def test_older_settings_of_pooling_count_and_a_foreign_module_is_not_loaded(base, hf, caplog):
    folder = Path(shutil.copytree(base("bert")[3:], "old"))
    (folder / "1_Pooling").mkdir()
    settings = {"word_embedding_dimension": 32, "pooling_mode_lasttoken": True}
    (folder / "1_Pooling" / "config.json").write_text(json.dumps(settings))
    ids = hf.AutoTokenizer.from_pretrained(folder)(TEXTS[0], return_tensors="pt")
    last = hf.AutoModel.from_pretrained(folder)(**ids).last_hidden_state[:, -1]
    assert_features(base_in(folder, "text"), TEXTS[:1], last)
    listed = [{"type": "a.Pooling", "path": "1_Pooling"}, {"type": "mine.Own", "path": "2_Own"}]
    (folder / "modules.json").write_text(json.dumps(listed))
    assert_features(base_in(folder, "text"), TEXTS[:1], last)
    assert "without the module 2_Own" in caplog.text


def test_a_base_whose_own_code_is_replaced_is_warned_of(hf, saved, caplog):
    config = hf.BertConfig(auto_map={"AutoModel": "mine.Bidirectional"}, **TEXT)
    np.asarray(base_in(saved(hf.BertModel(config), "bert"), "text").inputs(TEXTS))
    assert "has code of its own, which is never run" in caplog.text


@pytest.mark.parametrize("keys", [{}, LORA])
def test_a_long_text_fits_the_positions_of_roberta(hf, saved, tmp_path, keys):
    folder = saved(hf.RobertaModel(hf.RobertaConfig(**TEXT)), "bert")
    data = write_texts(tmp_path / "a.csv") + "#label=topic"
    model, _ = trained(base_plan(rounds=1, **keys), data, f"hf:{folder}")
    assert np.array_equal(*(model.inputs([count * "saw "]) for count in (46, 99)))
    assert len(model.predict([99 * "saw "])) == 1


def gemma(hf):
    text = TEXT | {"num_key_value_heads": 1, "head_dim": 16, "pad_token_id": None}
    config = hf.Gemma3Config(text_config=text, vision_config=VISION, mm_tokens_per_image=4)
    return hf.Gemma3ForConditionalGeneration(config)


def qwen(hf):
    text = TEXT | {"num_key_value_heads": 1, "head_dim": 16, "layer_types": ["full_attention"]}
    vision = {"depth": 1, "hidden_size": 8, "intermediate_size": 8, "num_heads": 2}
    config = hf.Qwen3_5Config(text_config=text, vision_config=vision | {"out_hidden_size": 32})
    return hf.Qwen3_5ForConditionalGeneration(config)


def gpt2(hf):
    return hf.GPT2LMHeadModel(hf.GPT2Config(bos_token_id=2, eos_token_id=2, **TEXT))


@pytest.mark.parametrize("make", [gemma, qwen])
def test_a_language_model_may_have_a_tower_for_images(hf, saved, tmp_path, make):
    model, data = f"hf:{saved(make(hf), 'gpt2')}", write_texts(tmp_path / "a.csv", count=20)
    learned, scores = trained(base_plan(rounds=1, **LANGUAGE), f"{data}#text=body", model)
    assert np.isfinite(scores.loss)
    assert isinstance(learned._forms.adapted().continuation(torch.tensor([4.0, 6.0])), str)


@pytest.mark.parametrize("make", [gemma, qwen, gpt2])
def test_the_printed_expression_classifies_a_batch(hf, saved, tmp_path, make):
    folder, data = saved(make(hf), "gpt2"), write_texts(tmp_path / "a.csv", count=20)
    model, _ = trained(base_plan(rounds=1, **LORA), f"{data}#label=topic", f"hf:{folder}")
    x = torch.tensor(np.asarray(model.inputs(TEXTS)))
    loaded = loaded_by_peft(model, tmp_path / "adapter")
    ids = torch.where(x > 0, x.long() - 1, loaded.config.get_text_config().pad_token_id)
    theirs, ours = (
        loaded(input_ids=ids, attention_mask=(x > 0).long()).logits,
        model._forms.adapted()(x),
    )
    np.testing.assert_allclose(theirs.detach(), ours.detach(), atol=1e-4)


@pytest.mark.parametrize("kind", ["t5", "bart"])
def test_a_classifier_that_needs_the_end_of_a_text_is_trained(hf, saved, tmp_path, kind):
    import tokenizers

    marks = {"vocab_size": 21, "eos_token_id": 2, "pad_token_id": 0, "decoder_start_token_id": 0}
    if kind == "t5":
        model = hf.T5Model(hf.T5Config(d_model=16, d_ff=16, num_layers=1, num_heads=2, **marks))
    else:
        sizes = {"d_model": 16, "encoder_layers": 1, "decoder_layers": 1}
        model = hf.BartModel(hf.BartConfig(encoder_ffn_dim=8, decoder_ffn_dim=8, **sizes, **marks))
    path = str((folder := saved(model, "bert")) / "tokenizer.json")
    made = tokenizers.Tokenizer.from_file(path)
    made.post_processor = tokenizers.processors.TemplateProcessing("$A [END]", None, [("[END]", 2)])
    made.save(path)
    data = write_texts(tmp_path / "a.csv", count=20) + "#label=topic"
    assert np.isfinite(trained(base_plan(rounds=1, **LORA), data, f"hf:{folder}")[1].loss)


def test_a_base_without_a_mask_of_attention_gets_no_padding(hf, saved, tmp_path):
    folder = saved(hf.FNetModel(hf.FNetConfig(pad_token_id=0, **TEXT)), "bert")
    data = write_texts(tmp_path / "a.csv", count=20) + "#label=topic"
    model, _ = trained(base_plan(rounds=1, **LORA), data, f"hf:{folder}")
    alone = np.concatenate([model.scores([text]) for text in TEXTS])
    np.testing.assert_allclose(model.scores(TEXTS), alone, atol=1e-5)


def test_a_continuation_does_not_depend_on_settings_outside_the_digest(base, tmp_path):
    from peer.data.pretrained import library

    folder, data = Path(shutil.copytree(base("gpt2")[3:], "copy")), write_texts(tmp_path / "a.csv")
    texts = []
    for settings in ({}, {"repetition_penalty": 9.0, "no_repeat_ngram_size": 1}):
        (folder / "generation_config.json").write_text(json.dumps(settings))
        library._model.cache_clear()
        model, _ = trained(base_plan(rounds=1, **LANGUAGE), f"{data}#text=body", "hf:copy")
        texts.append(model._forms.adapted().continuation(torch.tensor([4.0, 6.0])))
    assert texts[0] == texts[1]


def test_a_broken_photograph_is_skipped_and_named(base, tmp_path, caplog):
    data = write_photographs(tmp_path / "p")
    PICTURE.resize((99, 99)).save(path := tmp_path / "p" / "red" / "cut.jpg")
    path.write_bytes(path.read_bytes()[:1200])
    found = load_data(base_plan(), data, model=base("vit"))
    assert len(np.asarray(found.train_x)) + len(np.asarray(found.test_x)) == 30
    assert "skipped 1 damaged image: red/cut.jpg" in caplog.text
    trained(base_plan(), data, base("vit"))[0].export(tmp_path / "m.safetensors", "safetensors")
    done = CliRunner().invoke(app, ["predict", "--state", "m.safetensors", "p"])
    assert (done.exit_code, len(done.stdout.splitlines())) == (0, 30)


def test_the_cache_of_features_is_bounded_and_can_be_cleared(monkeypatch):
    monkeypatch.setattr(feature_cache, "MOST_BYTES", 300_000)
    for name, count in (("old", 50), ("new", 2000)):
        cache = feature_cache.FeatureCache(name)
        for i in range(count):
            cache.add(i.to_bytes(17), np.full(384, i, np.float32))
            if i % 10 == 9:
                cache.write()
    (path,) = feature_cache.cached_files()
    assert (path.stem, path.stat().st_size <= 300_000) == ("new", True)
    (again := feature_cache.FeatureCache("new")).load(i.to_bytes(17) for i in (0, 1950))
    assert [own[0] for own in again.known.values()] == [1950]
    assert "of features in" in CliRunner().invoke(app, ["cache"]).stdout
    assert path.exists()
    assert CliRunner().invoke(app, ["cache", "--clear"]).stdout.startswith("Deleted")
    assert not path.exists()
