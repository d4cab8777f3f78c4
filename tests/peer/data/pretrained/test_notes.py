"""What a text model cannot see is told."""

import json
import shutil
from pathlib import Path

import pandas as pd
import pytest

from peer.data.loading.loading import read_data
from tests.support.bases import base_plan, texts


@pytest.fixture
def model(base, tmp_path):
    """A tiny model whose tokeniser names its token for unknown words."""
    from transformers import AutoTokenizer

    folder = shutil.copytree(base("bert").removeprefix("hf:"), tmp_path / "base")
    AutoTokenizer.from_pretrained(folder, unk_token="[UNK]").save_pretrained(folder)
    return f"hf:{folder}"


@pytest.mark.parametrize(
    ("change", "note"),
    [
        ({}, None),
        ({"body": lambda f: "the " * 20 + f.body}, "cut after 16 tokens, and the model never"),
        ({"body": lambda f: f.body.str.upper()}, "20 of 20 checked texts in body have over 20 %"),
        ({"amount": [5, 80] * 10}, "reads the column 'body', and not amount (1 of 2 columns)"),
    ],
)
def test_cut_and_unreadable_texts_and_unused_columns(change, note, model, caplog):
    pd.DataFrame(texts(0, 20), columns=["y", "body"]).assign(**change).to_csv("t.csv", index=False)
    plan = base_plan(table={"label": "y", "text": "body"}, pretrained={"max_tokens": 16})
    read_data("t.csv", plan, model=model).dataset(quiet=True)
    assert [note in message for message in caplog.messages] == [True] * bool(note)


@pytest.mark.parametrize(
    ("words", "keys", "is_told"), [(20, {}, True), (0, {}, False), (20, {"max_tokens": 40}, False)]
)
def test_the_length_of_sentence_transformers_is_named(words, keys, is_told, model, caplog):
    settings = Path(model.removeprefix("hf:"), "sentence_bert_config.json")
    settings.write_text(json.dumps({"max_seq_length": 16}))
    frame = pd.DataFrame(texts(0, 20), columns=["y", "body"])
    frame.assign(body="the " * words + frame.body).to_csv("t.csv", index=False)
    plan = base_plan(table={"label": "y", "text": "body"}, pretrained=keys)
    read_data("t.csv", plan, model=model).dataset(quiet=True)
    assert ["set pretrained.max_tokens = 16" in own for own in caplog.messages] == [True] * is_told
