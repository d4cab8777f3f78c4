"""Prepare the five data sets of real devices from their public sources.

Inputs are scaled by constants, so no statistic of the test samples reaches the training.
"""

import re
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from device_sources import Source, fetched
from numpy.typing import NDArray
from scipy import signal
from scipy.io import wavfile

Array = NDArray[Any]
Sample = tuple[Array, float]


class Samples(NamedTuple):
    """Inputs [m, ...] and their labels [m]."""

    x: torch.Tensor
    y: torch.Tensor


class Site(NamedTuple):
    train: Samples
    test: Samples


Sites = dict[str, Site]


def stacked(samples: list[Sample]) -> Samples:
    x = torch.from_numpy(np.stack([inputs for inputs, _ in samples]))
    y = torch.tensor([label for _, label in samples])
    if x.is_floating_point():
        # At half precision, the last bits of a platform's arithmetic hardly ever matter.
        x = torch.from_numpy(x.numpy().astype(np.float16)).float()
    return Samples(x, y)


# B. Barshan and K. Altun, "Daily and Sports Activities", UCI Machine Learning Repository, data
# set 256. This is a third party's copy.
SPORTS = Source(
    "faris0007/Daily-and-Sports-Activity-Detection",
    "a224f057b1c4f232c1c66e48df1311e6b5444b6b",
    "data",
)
WEARERS = {"arm": (1, 2, 3, 4, 5), "leg": (1, 6, 7), "torso": (5, 6, 7, 8)}
FIRST_COLUMN = {"torso": 0, "arm": 9, "leg": 36}  # of the torso, the right arm and the left leg
SENSOR_SCALES = np.array([10, 10, 10, 2, 2, 2])  # three axes of acceleration, and of rotation
ACTIVITIES = 19


def sports(downloads: Path) -> Sites:
    """Return 12 sensor units, whose samples [6, 64] are 2.6 s of one of 19 activities."""
    folder = fetched(SPORTS, downloads)

    def segments(position: str, person: int, numbers: range) -> Samples:
        columns = range(FIRST_COLUMN[position], FIRST_COLUMN[position] + 6)
        samples: list[Sample] = []
        for activity in range(ACTIVITIES):
            for number in numbers:
                path = folder / f"a{activity + 1:02}/p{person}/s{number:02}.txt"
                readings = np.loadtxt(path, delimiter=",", usecols=columns, max_rows=64)
                samples.append(((readings / SENSOR_SCALES).T, activity))
        return stacked(samples)

    # An activity is one recording of 60 segments. Its first half trains, and its second tests.
    return {
        f"{position}-{person}": Site(
            segments(position, person, range(2, 24, 7)),
            segments(position, person, range(32, 61, 2)),
        )
        for position, persons in WEARERS.items()
        for person in persons
    }


# Z. Jackson and others, "Free Spoken Digit Dataset", CC BY-SA 4.0.
SPEECH = Source(
    "Jakobovski/free-spoken-digit-dataset", "26eb9aaf76e81b692f806f9140c2d2777410d7a1", "recordings"
)
SPEAKERS = ("george", "jackson", "lucas", "nicolas", "theo", "yweweler")
TAKES = {"a": range(25), "b": range(25, 50)}  # which cut each speaker into two devices
TRAINING_TAKES = 4
BANDS, FRAMES = 20, 32


def mel(hertz: Array | float) -> Any:
    return 2595 * np.log10(1 + hertz / 700)


def spectrogram(path: Path) -> Array:
    """Return the scaled logarithms [20, 32] of a recording's mel bands, in frames of 20 ms."""
    rate, wave = wavfile.read(path)
    wave = wave.astype(float)
    hertz, _, spectrum = signal.stft(wave / abs(wave).max(), rate, nperseg=256, noverlap=96)
    corners = np.linspace(mel(60), mel(3900), BANDS + 2)
    triangles = [np.interp(mel(hertz), corners[i : i + 3], [0, 1, 0]) for i in range(BANDS)]
    power = np.stack(triangles) @ abs(spectrum[:, :FRAMES]) ** 2
    padded = np.pad(power, [(0, 0), (0, FRAMES - power.shape[1])])
    return (np.log(padded + 1e-6) + 10) / 3


def speech(downloads: Path) -> Sites:
    """Return 12 devices of six speakers, whose samples [20, 32] are one of ten spoken digits."""
    folder = fetched(SPEECH, downloads)

    def recordings(speaker: str, takes: range) -> Samples:
        samples: list[Sample] = [
            (spectrogram(folder / f"{digit}_{speaker}_{take}.wav"), digit)
            for digit in range(10)
            for take in takes
        ]
        return stacked(samples)

    return {
        f"speaker{number}-{device}": Site(
            recordings(speaker, takes[:TRAINING_TAKES]), recordings(speaker, takes[TRAINING_TAKES:])
        )
        for number, speaker in enumerate(SPEAKERS, start=1)
        for device, takes in TAKES.items()
    }


def swapped(downloads: Path) -> Sites:
    """Return `speech`, in which the last three speakers swap 0 with 1, and 2 with 3."""
    sites = speech(downloads)
    new_label = torch.tensor([1, 0, 3, 2, 4, 5, 6, 7, 8, 9])
    for name in list(sites)[len(sites) // 2 :]:
        sites[name] = Site(*(Samples(x, new_label[y]) for x, y in sites[name]))
    return sites


# Plays by W. Shakespeare, as collected in A. Karpathy's char-rnn.
ROLES = Source(
    "karpathy/char-rnn", "6f9487a6fe5b420b7ca9afb0d7c078e37c1d1b4e", "data/tinyshakespeare"
)
ALPHABET = " abcdefghijklmnopqrstuvwxyz,.'"
CONTEXT = 8


def texts_by_role(plays: str) -> dict[str, str]:
    """Return all that each role says, in the characters of `ALPHABET`."""
    speeches = defaultdict(list)
    for paragraph in plays.split("\n\n"):
        role, _, said = paragraph.strip().partition(":\n")
        speeches[role].append(said.lower())
    fewer_marks = str.maketrans(";:?!", ",,..")
    return {
        role: re.sub("[^a-z,.']+", " ", " ".join(said).translate(fewer_marks)).strip()
        for role, said in speeches.items()
    }


def roles(downloads: Path) -> Sites:
    """Return 11 roles, whose samples [8] are characters, with the next one as their label."""
    texts = texts_by_role((fetched(ROLES, downloads) / "input.txt").read_text(encoding="utf-8"))
    by_length = sorted(texts, key=lambda role: len(texts[role]), reverse=True)
    long_roles = [role for role in by_length if len(texts[role]) >= 4000]
    sites = {}
    for role in sorted(long_roles[::7], key=str.lower):
        codes = [ALPHABET.index(character) for character in texts[role]]
        samples: list[Sample] = [
            (np.array(codes[end - CONTEXT : end]), codes[end]) for end in range(CONTEXT, len(codes))
        ]
        name = role.lower().replace(" ", "-")
        sites[name] = Site(stacked(samples[: len(codes) // 15]), stacked(samples[-2000:]))
    return sites


# K. Nweye, Z. Nagy and others, the CityLearn Challenge 2022, MIT licence.
HOMES = Source(
    "intelligent-environments-lab/CityLearn",
    "b8bad3141f5efca1a78ed94090af1820b541e467",
    "data/datasets/citylearn_challenge_2022_phase_all",
)
BUILDINGS = (1, 2, 3, 4, 5, 6, 8, 9, 10, 11)  # the meter of 7 is often near zero
DAY = 24
NOVEMBER = 92 * DAY  # the files begin with August


def homes(downloads: Path) -> Sites:
    """Return ten meters, whose samples [3, 24] are a day's load in kWh and the time of day.

    The label is the load of the next hour. Two weeks train, and after a day's gap, six weeks test.
    """
    folder = fetched(HOMES, downloads)

    def days(building: int, first_hour: int, count: int) -> Samples:
        table = np.genfromtxt(folder / f"Building_{building}.csv", delimiter=",", names=True)
        load, angle = table["non_shiftable_load"], 2 * np.pi * table["hour"] / DAY
        series = np.stack([load, np.sin(angle), np.cos(angle)])
        hours = range(first_hour, first_hour + count * DAY)
        return stacked([(series[:, hour - DAY : hour], float(load[hour])) for hour in hours])

    return {
        f"home{building:02}": Site(
            days(building, NOVEMBER, 14), days(building, NOVEMBER + 15 * DAY, 42)
        )
        for building in BUILDINGS
    }


DATA_SETS: dict[str, Callable[[Path], Sites]] = {
    "sports": sports,
    "speech": speech,
    "roles": roles,
    "homes": homes,
    "swapped": swapped,
}
