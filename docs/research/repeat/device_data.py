"""The public data sets of real devices, by name.

Inputs are scaled by constants, so no statistic of the test samples reaches the training.
"""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from device_drawings import gestures, letters, music, symbols
from device_forecasts import homes, meters, parking, tourism
from device_signals import rooms, speech, sports, swapped, watches, wrists
from device_sites import Sites
from device_texts import addresses, presidents, roles


class DataSet(NamedTuple):
    prepare: Callable[[Path], Sites]  # from the folder of the downloads
    fingerprint: str  # of the samples on which results.md was measured


TUNING = {
    "sports": DataSet(sports, "f26e101c3c8f"),
    "speech": DataSet(speech, "8c5067aa37e5"),
    "roles": DataSet(roles, "9c34ab86835d"),
    "homes": DataSet(homes, "51aaed8afe1f"),
    "music": DataSet(music, "744783392224"),
    "wrists": DataSet(wrists, "e2fc4c04c3db"),
    "gestures": DataSet(gestures, "115ddd804d92"),
    "parking": DataSet(parking, "cda9669ca555"),
    "swapped": DataSet(swapped, "c97ad5efcf47"),
}
INDEPENDENT = {
    "letters": DataSet(letters, "c5b45bfc2f96"),
    "tourism": DataSet(tourism, "d1f0c6e7df98"),
    "rooms": DataSet(rooms, "c81f08460582"),
    "presidents": DataSet(presidents, "40319056a666"),
}
ORDINARY = {
    "watches": DataSet(watches, "a22aa8d2855e"),
    "symbols": DataSet(symbols, "53810427c549"),
    "meters": DataSet(meters, "7ce97df3a3a7"),
    "addresses": DataSet(addresses, "ef91c9c5ae20"),
}
"""Sites of 500 to 10,000 samples. Nothing was tuned on them."""
DATA_SETS = TUNING | INDEPENDENT | ORDINARY
PLANTED = {"swapped"}  # its groups are not natural, so it counts in no mean
