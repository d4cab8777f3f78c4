"""Folders of images: every mode and format, orientation, what is skipped, and what is refused."""

from __future__ import annotations

import io
import logging
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from PIL import Image, ImageOps

from peer.data.dataset.dataset import Dataset
from peer.data.dataset.schema import Schema, difference
from peer.data.loading.loading import load_dataset
from peer.data.sources.images import SUFFIXES, read_image_inputs, without_broken
from peer.errors import UserError

ORIENTATION = 0x0112


@pytest.fixture(autouse=True)
def _here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def load(spec: str, names: tuple[str, ...] | None = None) -> Dataset:
    return load_dataset(spec, seed=0, class_names=names)


def refusal(spec: str) -> str:
    """Return message and hint of the refusal of `spec`, which must be one line each."""
    with pytest.raises(UserError) as caught:
        load(spec)
    assert "\n" not in caught.value.message + caught.value.hint
    return f"{caught.value.message} | {caught.value.hint}"


def write_images(folder: Path, counts: dict[str, int], mode: str = "RGB") -> None:
    for number, (name, count) in enumerate(sorted(counts.items())):
        (folder / name).mkdir(parents=True)
        for i in range(count):
            colour = (number * 50, 100, 200) if mode == "RGB" else number * 50
            image = Image.new(mode, (6 + i, 4), colour)
            image.putpixel((5 + i, 3), 255 - 20 * i)  # no two are copies
            image.save(folder / name / f"{i}.png")


def write_class(folder: Path, name: str, images: list[Image.Image], suffix: str = ".png") -> None:
    (folder / name).mkdir(parents=True)
    for number, image in enumerate(images):
        image.save(folder / name / f"{number:02}{suffix}")


def gradient(mode: str = "L", size: tuple[int, int] = (6, 4)) -> Image.Image:
    """Return an image that is another when it is turned."""
    width, height = size
    values = np.add.outer(np.arange(height) * 40, np.arange(width) * 5).astype(np.uint8)
    return Image.fromarray(values).convert(mode)


def test_images() -> None:
    write_images(Path("f"), {"cat": 5, "dog": 5, "emu": 5})
    data = load("images:f")
    assert (data.shape, data.classes, data.class_names) == ((3, 4, 6), 3, ("cat", "dog", "emu"))
    assert (data.colour, data.scale) == ("rgb", 1 / 255)
    assert (len(data.train_y), len(data.test_y)) == (12, 3)
    for image, label in zip(data.train_x, data.train_y, strict=True):
        assert image[:, 0, 0].tolist() == [label * 50, 100, 200]
    assert load("images:f#size=9").shape == (3, 9, 9)
    assert load("images:f#size=9x5").shape == (3, 5, 9)
    assert load("images:f#colour=grey").shape == (1, 4, 6)


def test_a_test_folder() -> None:
    write_images(Path("f/train"), {"0": 2, "3": 2}, mode="L")
    write_images(Path("f/test"), {"3": 1, "0": 0}, mode="L")
    data = load("images:f")
    assert (data.shape, data.classes, data.class_names) == ((1, 4, 6), 4, None)
    assert data.train_y.tolist() == [0, 0, 3, 3]
    assert data.test_y.tolist() == [3]
    assert "has a test set of its own" in refusal("images:f#test=0.5")


@pytest.mark.parametrize("orientation", range(1, 9))
def test_photographs_are_turned_upright(orientation: int) -> None:
    """A camera stores pixels as its sensor lies, and how to turn them in EXIF."""
    image = gradient("RGB")
    exif = Image.Exif()
    exif[ORIENTATION] = orientation
    for name in ("a", "b"):
        Path("f", name).mkdir(parents=True)
        image.save(Path("f", name, "0.png"), exif=exif)
        image.save(Path("f", name, "1.tif"), exif=exif)
    upright = np.asarray(ImageOps.exif_transpose(Image.open("f/a/0.png")))
    data = load("images:f")
    assert data.shape == (3, *upright.shape[:2])
    for x in (*data.train_x, *data.test_x):
        assert np.array_equal(np.moveaxis(x, 0, 2), upright)
    (predicted,) = np.asarray(read_image_inputs([Path("f/b/0.png")], data.schema))
    assert np.array_equal(np.moveaxis(predicted, 0, 2), upright)


def sixteen_bits(value: int, size: tuple[int, int] = (3, 2)) -> Image.Image:
    return Image.fromarray(np.full(size[::-1], value, dtype=np.uint16))


@pytest.mark.parametrize("suffix", [".png", ".tif", ".pgm"])
def test_sixteen_bits_are_scaled_and_keep_what_a_byte_would_lose(suffix: str) -> None:
    for name, value in (("a", 1000), ("b", 65535)):
        write_class(Path("f"), name, [sixteen_bits(value)] * 2, suffix)
    data = load("images:f")
    assert (data.shape, data.colour, data.scale) == ((1, 2, 3), "grey", 1 / 255)
    x = np.concatenate([data.train_x, data.test_x]) * data.scale
    y = np.concatenate([data.train_y, data.test_y])
    assert x[y == 0] == pytest.approx(1000 / 65535, rel=1e-6)
    assert x[y == 1] == pytest.approx(1.0, rel=1e-6)
    (predicted,) = np.asarray(read_image_inputs([Path(f"f/a/00{suffix}")], data.schema))
    assert predicted * data.scale == pytest.approx(1000 / 65535, rel=1e-6)


def test_images_of_8_and_16_bits_mean_the_same() -> None:
    write_class(Path("f"), "a", [Image.new("L", (3, 2), 51), sixteen_bits(51 * 257)])
    write_class(Path("f"), "b", [Image.new("L", (3, 2), 102)] * 2)
    write_class(Path("g"), "a", [Image.new("L", (3, 2), 51)] * 2)
    write_class(Path("g"), "b", [Image.new("L", (3, 2), 102)] * 2)
    deep, plain = load("images:f"), load("images:g")
    assert deep.schema.digest == plain.schema.digest
    x = np.concatenate([deep.train_x, deep.test_x])[
        np.concatenate([deep.train_y, deep.test_y]) == 0
    ]
    assert x == pytest.approx(51)


def test_transparent_images_lie_on_white() -> None:
    """What lies under a transparent pixel is not shown."""
    half = Image.new("RGBA", (2, 1))
    half.putdata([(10, 20, 30, 255), (200, 0, 0, 0)])
    palette = half.convert("P")
    palette.info["transparency"] = palette.getpixel((1, 0))
    grey = Image.new("LA", (2, 1))
    grey.putdata([(10, 255), (200, 0)])
    write_class(Path("f"), "a", [half, half])
    write_class(Path("f"), "b", [half, half])
    x = load("images:f").train_x
    assert x[0, :, 0, 0].tolist() == [10, 20, 30]
    assert x[0, :, 0, 1].tolist() == [255, 255, 255]
    write_class(Path("g"), "a", [grey, grey])
    write_class(Path("g"), "b", [grey, grey])
    data = load("images:g")
    assert data.colour == "grey"
    assert data.train_x[0, 0, 0].tolist() == [10, 255]
    write_class(Path("h"), "a", [palette, palette])
    write_class(Path("h"), "b", [palette, palette])
    assert load("images:h").train_x[0, :, 0, 1].tolist() == [255, 255, 255]


@pytest.mark.parametrize(
    ("mode", "suffix", "colour"),
    [
        ("1", ".png", "grey"),
        ("L", ".png", "grey"),
        ("L", ".jpg", "grey"),
        ("L", ".bmp", "grey"),
        ("L", ".gif", "grey"),
        ("L", ".webp", "rgb"),
        ("L", ".pgm", "grey"),
        ("P", ".png", "rgb"),
        ("P", ".gif", "rgb"),
        ("RGB", ".png", "rgb"),
        ("RGB", ".jpeg", "rgb"),
        ("RGB", ".ppm", "rgb"),
        ("RGBA", ".webp", "rgb"),
        ("RGBA", ".tiff", "rgb"),
        ("CMYK", ".jpg", "rgb"),
        ("CMYK", ".tif", "rgb"),
        ("YCbCr", ".jpg", "rgb"),
    ],
)
def test_modes_and_formats(mode: str, suffix: str, colour: str) -> None:
    picture = Image.new("RGB", (16, 16), (200, 40, 40))
    picture.paste((20, 160, 90), (0, 0, 8, 16))
    image = picture.convert(mode)
    for name in ("a", "b"):
        write_class(Path("f"), name, [image] * 2, suffix)
    data = load("images:f")
    assert data.colour == colour
    wanted = np.asarray(Image.open(f"f/a/00{suffix}").convert("L" if colour == "grey" else "RGB"))
    got = data.train_x[0, 0] if colour == "grey" else np.moveaxis(data.train_x[0], 0, 2)
    assert np.abs(got.astype(int) - wanted).max() <= 1


def test_all_are_rgb_where_any_is() -> None:
    """The first image alone does not decide: nothing that an image shows is lost."""
    write_class(Path("f"), "a", [Image.new("L", (2, 2), 9), Image.new("RGB", (2, 2), (1, 2, 3))])
    write_class(Path("f"), "b", [Image.new("L", (2, 2), 9)] * 2)
    assert load("images:f").shape == (3, 2, 2)


def test_peers_with_other_colours_and_sizes_are_told() -> None:
    write_class(Path("f"), "a", [Image.new("L", (2, 2))] * 2)
    write_class(Path("f"), "b", [Image.new("L", (2, 2))] * 2)
    write_class(Path("g"), "a", [Image.new("RGB", (2, 2))] * 2)
    write_class(Path("g"), "b", [Image.new("RGB", (2, 2))] * 2)
    colours = difference(load("images:f").schema, load("images:g").schema)
    assert colours is not None
    assert (colours.theirs, colours.ours) == ("grey images", "rgb images")
    assert "#colour=grey" in colours.hint
    sizes = difference(load("images:g").schema, load("images:g#size=5").schema)
    assert sizes is not None
    assert "(3, 2, 2)" in sizes.theirs
    assert "(3, 5, 5)" in sizes.ours
    assert "#size=N" in sizes.hint


def test_hidden_entries_are_skipped(caplog: pytest.LogCaptureFixture) -> None:
    write_images(Path("f"), {"cat": 5, "dog": 5})
    write_images(Path("f"), {".ipynb_checkpoints": 3, "__MACOSX": 2})
    for junk in (".DS_Store", "._0.png", "Thumbs.db"):
        Path("f/cat", junk).write_bytes(b"junk")
    Path("f/readme.txt").write_text("no class")
    with caplog.at_level(logging.WARNING):
        data = load("images:f#size=4")
    assert data.class_names == ("cat", "dog")
    assert len(data.train_y) + len(data.test_y) == 10
    assert not caplog.records


def test_what_is_skipped_for_another_reason_is_named(caplog: pytest.LogCaptureFixture) -> None:
    write_images(Path("f"), {"cat": 5, "dog": 5})
    Path("f/cat/notes.txt").touch()
    Path("f/cat/more").mkdir()
    with caplog.at_level(logging.WARNING):
        load("images:f#size=4")
    (message,) = [record.getMessage() for record in caplog.records]
    assert message == "f/cat: skipped more, notes.txt, which are no images"


def test_several_sizes_are_named(caplog: pytest.LogCaptureFixture) -> None:
    write_images(Path("f"), {"cat": 2, "dog": 2})
    with caplog.at_level(logging.WARNING):
        load("images:f")
    assert "the first, 6 x 4" in caplog.text


def test_an_empty_class_is_refused_unless_the_plan_lists_it() -> None:
    write_images(Path("f"), {"cat": 5, "dog": 5, "emu": 0})
    text = refusal("images:f")
    assert "the class 'emu' has no images" in text
    assert "class_names" in text
    assert load("images:f", names=("cat", "emu", "dog")).classes == 3


def test_the_plan_numbers_the_classes() -> None:
    write_images(Path("f"), {"cat": 5, "dog": 5})
    data = load("images:f", names=("ant", "dog", "cat"))
    assert data.class_names == ("ant", "dog", "cat")
    assert set(data.train_y.tolist()) == {1, 2}
    with pytest.raises(UserError, match="the label 'dog' is not among the plan's class_names"):
        load("images:f", names=("ant", "cat"))


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("images:nowhere", "no folder 'nowhere'"),
        ("images:empty", "there are no images in empty/<class>/ | images end in .bmp"),
        ("images:g#size=0", "size=0 is not"),
        ("images:g#size=x", "size=x is not"),
        ("images:g#size=4x", "size=4x is not"),
        ("images:g#size=9999", "size=9999 is not"),
        ("images:g#colour=blue", "colour=blue is no colour mode | there are grey, rgb"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    Path("empty/a").mkdir(parents=True)
    write_images(Path("g"), {"a": 2, "b": 2})
    assert message in refusal(spec)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"no picture", "no image that can be read"),
        (b"", "no image that can be read"),
        (b"%!PS-Adobe-3.0 EPSF-3.0\n%%BoundingBox: 0 0 9 9\n", "no image that can be read"),
    ],
)
def test_files_that_are_no_images(content: bytes, message: str, caplog) -> None:
    write_images(Path("g"), {"a": 2, "b": 2})
    Path("g/b/8.jpg").write_bytes(content)
    data = load("images:g")
    assert len(data.train_y) + len(data.test_y) == 4
    assert "g: skipped 1 damaged image: b/8.jpg" in caplog.text
    Path("g/b/9.jpg").write_bytes(content)
    text = refusal("images:g")
    assert "g/b/8.jpg" in text
    assert message in text
    assert "2 of 6 are damaged" in text


def encoded(image: Image.Image, form: str, **options: Any) -> bytes:
    file = io.BytesIO()
    image.save(file, form, **options)
    return file.getvalue()


def test_damaged_and_odd_files(caplog) -> None:
    write_images(Path("g"), {"a": 2, "b": 2})
    noise = Image.fromarray(np.random.default_rng(0).integers(256, size=(64, 64), dtype=np.uint8))
    path = Path("g/b/9.png")
    for form in ("PNG", "JPEG", "BMP"):
        (cut := Path(f"g/b/cut.{form}")).write_bytes(encoded(noise, form)[:1500])
        assert len(load("images:g#test=0.5").train_x) == 2
        assert f"skipped 1 damaged image: b/cut.{form}" in caplog.text
        cut.unlink()
    path.write_bytes(encoded(noise, "GIF", save_all=True, append_images=[noise, noise.rotate(90)]))
    assert "g/b/9.png holds several images" in refusal("images:g")
    path.write_bytes(encoded(Image.new("F", (4, 4), 0.5), "TIFF"))
    assert "floating-point pixels" in refusal("images:g")
    path.write_bytes(encoded(Image.new("I", (4, 4), 10**6), "TIFF"))
    assert "of an unknown range" in refusal("images:g")
    path.write_bytes(encoded(Image.new("1", (70_000, 1000)), "PNG"))
    assert "more than" in refusal("images:g")


def test_a_model_of_no_images_refuses_one() -> None:
    Image.new("L", (4, 4)).save("a.png")
    with pytest.raises(UserError, match="takes inputs of shape"):
        read_image_inputs([Path("a.png")], Schema(shape=(16,), classes=2))


# Fuzzing

MODES = ("1", "L", "LA", "P", "RGB", "RGBA", "CMYK", "I;16", "I", "F", "HSV", "LAB", "YCbCr")
NAMES = st.sampled_from(["cat", "dog", "0", "7", ".git", "__MACOSX", "a b", "ü", "train", "test"])


@st.composite
def image_files(draw: st.DrawFn) -> tuple[str, bytes]:
    mode, suffix = draw(st.sampled_from(MODES)), draw(st.sampled_from([*sorted(SUFFIXES), ".txt"]))
    width, height = draw(st.integers(1, 9)), draw(st.integers(1, 9))
    pixels = np.random.default_rng(draw(st.integers(0, 99))).integers(
        256, size=(height, width, 3), dtype=np.uint8
    )
    image = Image.fromarray(pixels)
    if mode in ("I;16", "I", "F"):
        deep = np.random.default_rng(0).integers(70_000, size=(height, width))
        image = Image.fromarray(
            deep.astype({"I;16": np.uint16, "I": np.int32, "F": np.float32}[mode])
        )
    elif mode != "LAB":
        image = image.convert(mode)
    options: dict[str, Any] = {}
    if draw(st.booleans()):
        options["exif"] = Image.Exif()
        options["exif"][ORIENTATION] = draw(st.integers(0, 9))
    form = {".jpg": "JPEG", ".jpeg": "JPEG", ".jfif": "JPEG", ".tif": "TIFF", ".pgm": "PPM"}.get(
        suffix, suffix[1:].upper()
    )
    try:
        content = encoded(image, form, **options)
    except (OSError, KeyError, ValueError):
        content = encoded(Image.fromarray(pixels), "PNG", **options)
    if draw(st.integers(0, 9)) == 0:
        content = content[: draw(st.integers(0, len(content)))]
    return suffix, content


FOLDERS = st.lists(st.tuples(NAMES, st.lists(image_files(), max_size=3)), min_size=1, max_size=4)


def read_or_refuse(folder: Path, spec: str, found: list[tuple[str, Any]]) -> None:
    """Each image comes out as Pillow reads it, or the folder is refused in a line."""
    for number, (name, files) in enumerate(found):
        (folder / name).mkdir(exist_ok=True)
        for i, (suffix, content) in enumerate(files):
            (folder / name / f"{number}-{i}{suffix}").write_bytes(content)
    try:
        data = load(f"images:{folder}{spec}")
    except UserError as error:
        assert "\n" not in error.message + error.hint
        return
    assert np.isfinite(data.train_x).all()
    assert 0 <= data.train_x.min() <= data.train_x.max() <= 255
    channels, height, width = data.shape
    stored = [*data.train_x, *data.test_x]
    for path in folder.glob("*/*"):
        if path.suffix in SUFFIXES and not path.parent.name.startswith((".", "__")):
            try:
                without_broken([path], folder)
            except UserError:
                assert len(stored) < len([*folder.glob("*/*")]), "a damaged image was not skipped"
                continue
            (read,) = np.asarray(read_image_inputs([path], data.schema))
            assert any(np.allclose(read, x) for x in stored), "training read it otherwise"
            # Of a path, Pillow maps the pixels of a turned TIFF in the wrong shape.
            with path.open("rb") as file, Image.open(file) as image:
                if image.mode in ("L", "RGB", "1", "CMYK") and not image.has_transparency_data:
                    mode = "L" if channels == 1 else "RGB"
                    plain = ImageOps.exif_transpose(image).convert(mode).resize((width, height))
                    wanted = np.asarray(plain).reshape(height, width, -1).transpose(2, 0, 1)
                    assert np.abs(read - wanted.astype(np.float32)).max() <= 1


@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(FOLDERS, st.sampled_from(["", "#size=3", "#colour=grey", "#colour=rgb&size=2x4"]))
def test_any_folder_is_read_as_pillow_does_or_refused_in_a_line(
    tmp_path_factory: pytest.TempPathFactory, found: list[tuple[str, Any]], spec: str
) -> None:
    read_or_refuse(tmp_path_factory.mktemp("fuzz"), spec, found)


@pytest.mark.release
@settings(max_examples=1000, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(FOLDERS, st.sampled_from(["", "#size=3", "#colour=grey", "#colour=rgb&size=2x4"]))
def test_a_thousand_folders(
    tmp_path_factory: pytest.TempPathFactory, found: list[tuple[str, Any]], spec: str
) -> None:
    read_or_refuse(tmp_path_factory.mktemp("fuzz"), spec, found)
