"""Tiny models of transformers with random weights, and texts and images for them. No download."""

import csv
import shutil

import numpy as np
import torch
from PIL import Image

from panmesh import Plan

WORDS = {
    "fruit": ["apple", "pear", "plum", "fig"],
    "tool": ["saw", "axe", "drill", "file"],
    "beast": ["cat", "dog", "owl", "fox"],
    "town": ["rome", "oslo", "lima", "bern"],
}
SIZES = {"hidden_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
COLOURS = {"red": (200, 30, 30), "green": (30, 200, 30), "missing": (30, 30, 200)}


def make_base(kind, folder, seed=0):
    """Write a bert, gpt2, vit or resnet; return it as --model names it."""
    import tokenizers
    import transformers as hf

    hf.logging.disable_progress_bar()
    words = ["[PAD]", "[UNK]", "[END]", "the", "a", *(w for own in WORDS.values() for w in own)]
    text = {"vocab_size": len(words), "max_position_embeddings": 48}
    torch.manual_seed(seed)
    if kind == "bert":
        model = hf.BertModel(
            hf.BertConfig(intermediate_size=32, initializer_range=0.2, **SIZES, **text)
        )
    elif kind == "gpt2":
        config = hf.GPT2Config(
            bos_token_id=2, eos_token_id=2, initializer_range=0.2, **SIZES, **text
        )
        model = hf.GPT2LMHeadModel(config)
    elif kind == "vit":
        config = hf.ViTConfig(image_size=16, patch_size=8, intermediate_size=32, **SIZES)
        config.initializer_range = 0.2
        model = hf.ViTForImageClassification(config)  # without a pooler, as Google's are
    else:
        model = hf.ResNetModel(hf.ResNetConfig(embedding_size=8, hidden_sizes=[16], depths=[1]))
    if kind in ("bert", "gpt2"):  # as after pretraining, the words of a topic are alike
        model.get_input_embeddings().weight.data[5:] += 0.5 * torch.randn(4, 32).repeat_interleave(
            4, 0
        )
    model.save_pretrained(folder)
    if kind in ("bert", "gpt2"):
        made = tokenizers.Tokenizer(
            tokenizers.models.WordLevel({word: i for i, word in enumerate(words)}, "[UNK]")
        )
        made.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
        marks = {"pad_token": "[PAD]"} if kind == "bert" else {"eos_token": "[END]"}
        hf.PreTrainedTokenizerFast(tokenizer_object=made, **marks).save_pretrained(folder)
    else:
        (folder / "preprocessor_config.json").write_text(
            '{"image_processor_type": "ViTImageProcessor", "size": {"height": 16, "width": 16}}'
        )
    return f"hf:{folder}"


def put_into_hub_cache(base, cache, name):
    """Lay a base into a hub's cache, as a download of `name` would."""
    root, commit = cache / f"models--{name.replace('/', '--')}", "0" * 40
    shutil.copytree(base.removeprefix("hf:"), root / "snapshots" / commit)
    for file in ("1_Pooling/config.json", "modules.json", "config_sentence_transformers.json"):
        (absent := root / ".no_exist" / commit / file).parent.mkdir(parents=True, exist_ok=True)
        absent.touch()
    (root / "refs").mkdir()
    (root / "refs" / "main").write_text(commit)


def texts(seed, count, topics=tuple(WORDS)):
    """Return (topic, text) pairs; the texts differ in length."""
    rng = np.random.default_rng(seed)
    drawn = (topics[i % len(topics)] for i in range(count))
    return [(own, " ".join(["the", *rng.choice(WORDS[own], rng.integers(3, 9))])) for own in drawn]


def write_texts(path, seed=0, count=80, topics=tuple(WORDS)):
    with path.open("w", newline="") as file:
        rows = ((i, *own) for i, own in enumerate(texts(seed, count, topics)))
        csv.writer(file).writerows([("id", "topic", "body"), *rows])
    return str(path)


def write_photographs(folder, seed=0, count=10, classes=tuple(COLOURS)):
    """Write images of several sizes, a colour for each class; return their spec."""
    rng = np.random.default_rng(seed)
    for name in classes:
        (folder / name).mkdir(parents=True)
        for i in range(count):
            pixels = rng.normal(COLOURS[name], 20, (*rng.integers(12, 40, 2), 3)).clip(0, 255)
            Image.fromarray(pixels.astype("u1")).save(folder / name / f"{i}.png")
    return f"images:{folder}"


def base_plan(**keys):
    quick = {
        "n": 2, "rounds": 4, "method": "random", "data": "own", "model": "custom",
        "matching": {"k": 1}, "training": {"batch": 16},
    }  # fmt: skip
    return Plan.model_validate(quick | keys)


LORA = {"lora": {"rank": 2}, "training": {"batch": 16, "optimiser": "adamw", "lr": 0.03}}
LANGUAGE = LORA | {"task": {"kind": "language-model"}}
