"""Inputs as the model of a card takes them, whatever its kind of data is."""

from peer.export.inputs.kind import kind_of
from peer.export.inputs.table_tools import NOTHING_GIVEN


def read_inputs(file, card, given=NOTHING_GIVEN):
    return kind_of(card).of_file(file, given)


def model_inputs(inputs, card):
    return kind_of(card).of_objects(inputs)
