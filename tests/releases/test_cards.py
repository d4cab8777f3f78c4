"""Cards and remembered specs of every version are read in today's format."""

import json
import pickle
from dataclasses import replace
from pathlib import Path

import pytest
from pydantic import ValidationError

from peer.base.files.formats import CARD
from peer.data.dataset.card import ModelCard, card_fields, card_text, read_card
from peer.data.dataset.schema import Schema
from peer.data.loading.loading import load_dataset
from peer.errors import UserError
from peer.migrate import cards, specs

PLAIN = ModelCard("mlp", None, 0, Schema((3,), 2))
FIRST = {
    "model": "cnn", "factory": None, "shape": [3, 8, 8], "classes": 2, "labels": ["a", "b"],
    "scale": 0.5, "seed": 1,
}  # fmt: skip


def read(fields):
    return read_card(json.dumps(fields), Path("model.json"))


def test_a_first_card_gets_a_schema_and_reads_by_position():
    card = read(FIRST)
    assert card.schema == Schema((3, 8, 8), 2, ("a", "b"), colour="rgb", scale=0.5)
    assert (card.labels, card.reads_by_position, card.has_plain_split) == ((), True, True)
    assert cards.converted(cards.converted(FIRST)) == cards.converted(FIRST)
    assert card_fields(card)["format"] == CARD.version
    assert read_card(card_text(card), Path()) == card


@pytest.mark.parametrize("damage", [{"shape": 3}, {"shape": [[1], 2, 3]}, {"classes": "many"}])
def test_a_damaged_first_card_is_refused(damage):
    with pytest.raises(ValidationError):
        read(FIRST | damage)


@pytest.mark.parametrize("version", [None, 1, 2, 3])
def test_the_version_of_the_data_becomes_two_properties(version):
    expected = replace(PLAIN, reads_by_position=version == 1, has_plain_split=bool(version))
    old = {"data_version": version, "with_identifiers": ["id"]}
    assert read(card_fields(PLAIN) | old | {"format": 7}) == expected
    pickled = replace(PLAIN)
    vars(pickled).update(old)
    assert pickle.loads(pickle.dumps(pickled)) == expected


@pytest.mark.parametrize(
    ("stored", "spec"),
    [
        ("t.csv#version=4", "t.csv"),
        ("t.csv#label=y&version=3&omit=version", "t.csv#label=y&omit=version"),
        ("version=1.csv#label=y", "version=1.csv#label=y"),
    ],
)
def test_a_remembered_spec_loses_its_version(stored, spec):
    assert specs.converted(stored) == spec


def test_a_user_who_gives_the_version_hears_that_there_is_no_such_option():
    with pytest.raises(UserError, match="digits takes no option 'version'"):
        load_dataset("digits#version=3", seed=0)
