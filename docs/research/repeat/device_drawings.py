"""The data sets whose samples are strokes of a pen, drawn as images [1, 12, 12]."""

import re
from pathlib import Path

import numpy as np
from device_sites import Array, Sample, Sites, skewed, split_at_random, stacked
from device_sources import Source, fetched
from PIL import Image, ImageDraw

PIXELS = 12
FINER = 4  # strokes are drawn on a canvas that is so much finer, which gives 17 grey levels
CANVAS = PIXELS * FINER
MARGIN = 2
PEN = 3
DOT = 2  # the radius of the dot that begins a stroke, so that a mere touch shows


def drawn(strokes: list[Array], smallest: float) -> Array:
    """Return the image of the strokes, each of which is points [k, 2].

    They are centred and fill the image, unless their extent is below `smallest`.
    """
    points = np.concatenate(strokes)
    low, high = points.min(axis=0), points.max(axis=0)
    scale = (CANVAS - 2 * MARGIN) / max((high - low).max(), smallest)
    canvas = Image.new("L", (CANVAS, CANVAS))
    pen = ImageDraw.Draw(canvas)
    for stroke in strokes:
        placed = (stroke - (low + high) / 2) * scale + CANVAS / 2
        pen.line(placed.flatten().tolist(), fill=1, width=PEN)
        pen.ellipse([*(placed[0] - DOT), *(placed[0] + DOT)], fill=1)
    return np.asarray(canvas).reshape(1, PIXELS, FINER, PIXELS, FINER).mean(axis=(2, 4))


# J. Calvo-Zaragoza and J. Oncina, "Recognition of pen-based music notation: the HOMUS dataset",
# ICPR 2014. This is a third party's revised copy.
MUSIC = Source("apacha/Homus", "c812146da2dc12921f474fe6181009d5c83521ea", "HOMUS")


def _musicians(downloads: Path, count: int) -> dict[int, list[Sample]]:
    """Return the 152 drawings of each of the first musicians."""
    folder = fetched(MUSIC, downloads)

    def drawing(writer: int, number: int) -> tuple[Array, str]:
        symbol, *lines = (folder / f"{writer}/{writer}-{number}.txt").read_text().split()
        strokes = [np.array(re.findall(r"(-?\d+),(-?\d+)", line), dtype=float) for line in lines]
        return drawn(strokes, smallest=40), symbol

    writers = {
        writer: [drawing(writer, n) for n in range(1, 153)] for writer in range(1, count + 1)
    }
    names = sorted({symbol for drawings in writers.values() for _, symbol in drawings})
    return {
        writer: [(image, names.index(symbol)) for image, symbol in drawings]
        for writer, drawings in writers.items()
    }


def music(downloads: Path) -> Sites:
    """Return 32 musicians, each with 152 drawings of 32 symbols, of which 38 train."""
    generator = np.random.default_rng(0)
    return {
        f"writer-{writer:02}": split_at_random(drawings, 38, generator)
        for writer, drawings in _musicians(downloads, 32).items()
    }


def symbols(downloads: Path) -> Sites:
    """Return the drawings of all 100 musicians, dealt to 12 sites with skewed classes."""
    drawings = [drawing for own in _musicians(downloads, 100).values() for drawing in own]
    return skewed(stacked(drawings), 12, skew="dirichlet-by-class", concentration=0.3)


# J. Wobbrock, A. Wilson and Y. Li, the logs of the study of the $1 recognizer, UIST 2007. This is a
# third party's copy.
GESTURES = Source(
    "ITT23/assignment-06-gesture-recognition-vairasza",
    "d711180e30f31f62d23d59aec58987c42cf38743",
    "xml_logs",
)


def gestures(downloads: Path) -> Sites:
    """Return ten persons, each with 480 drawings of 16 gestures, of which 32 train."""
    folder = fetched(GESTURES, downloads)
    generator = np.random.default_rng(0)
    sites = {}
    for person in range(2, 12):  # the first person was the pilot of the study
        paths = sorted(folder.glob(f"s{person:02}/*/*.xml"), key=Path.as_posix)
        names = sorted({path.stem[:-2] for path in paths})  # two digits count the repetitions
        samples: list[Sample] = []
        for path in paths:
            points = re.findall(r'X="(-?\d+)" Y="(-?\d+)"', path.read_text(encoding="utf-8"))
            image = drawn([np.array(points, dtype=float)], smallest=1)
            samples.append((image, names.index(path.stem[:-2])))
        sites[f"person{person:02}"] = split_at_random(samples, 32, generator)
    return sites


# DigiLeTs, by the Cognitive Modeling group of the University of Tübingen.
LETTERS = Source(
    "CognitiveModeling/DigiLeTs",
    "477ca92bac3325eae420f54a8b3b1a2284a6484f",
    "data/preprocessed/complete",
)
SMALL_SYMBOLS = 36  # the digits and the small letters, which the capitals follow


def letters(downloads: Path) -> Sites:
    """Return 32 writers, each with 180 drawings of digits and small letters, of which 60 train."""
    generator = np.random.default_rng(0)
    sites = {}
    for path in sorted(fetched(LETTERS, downloads).glob("*_preprocessed"))[:32]:
        lines = path.read_text().splitlines()
        samples: list[Sample] = []
        for trace, one_hot in zip(lines[::2], lines[1::2], strict=True):
            symbol = int(np.array(one_hot.split(), dtype=float).argmax())
            if symbol < SMALL_SYMBOLS:
                # A point has x, y, the pressure, whether it begins a stroke, and the time.
                points = np.array(trace.split(), dtype=float).reshape(-1, 5)
                strokes = np.split(points[:, :2], 1 + np.flatnonzero(points[1:, 3]))
                samples.append((drawn(strokes, smallest=0.1), symbol))
        sites[f"writer{path.name[:3]}"] = split_at_random(samples, 60, generator)
    return sites
