"""Odd tables, arrays, images and texts, as programs write them: read right, or refused."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.loading.loading import load_dataset, read_data
from peer.errors import UserError
from peer.plan import Plan
from tests.support.predicting import read_inputs

ROWS = 30


def load(spec: str, **plan: Any) -> Dataset:
    return load_dataset(spec, seed=0, **plan)


def refusal(spec: str, **plan: Any) -> str:
    with pytest.raises(UserError) as caught:
        load(spec, **plan)
    return f"{caught.value} | {caught.value.hint}"


def card_of(dataset: Dataset) -> ModelCard:
    return ModelCard(
        "mlp", None, 0, dataset.schema, dataset.left_out, statistics=dataset.statistics
    )


def table(path: Path, header: str, rows: list[str]) -> str:
    path.write_text("\n".join([header, *rows]) + "\n")
    return f"csv:{path}#label=y"


def arrays(path: Path, **content: Any) -> str:
    np.savez(path, **content)
    return f"npz:{path}"


def image_folder(folder: Path, image: Image.Image, suffix: str, **options: Any) -> str:
    for name in ("a", "b"):
        (folder / name).mkdir(parents=True)
        for number in range(3):
            image.save(folder / name / f"{number}{suffix}", **options)
    return f"images:{folder}"


X = np.random.default_rng(0).normal(size=(ROWS, 5)).astype(np.float32)
Y = np.arange(ROWS) % 3
BYTES = np.random.default_rng(1).integers(0, 256, (ROWS, 6, 5, 3), dtype=np.uint8)


# Tables


@pytest.mark.parametrize(
    "label",
    ["\u200b", "\ufeff ", "#NV", "#WERT!", "#DIV/0!", "n.a", "N/D", "...", "\u2026", "k.A."],
)
def test_a_label_that_says_nothing_is_left_out_with_its_line(
    tmp_path: Path, label: str, caplog
) -> None:
    spec = table(tmp_path / "t.csv", "a,y", ["1,cat", "2,dog", f"3,{label}"] * 4)
    assert load(spec).class_names == ("cat", "dog")
    assert "t.csv, line 4: no label; left out 4 rows" in caplog.text


def test_the_number_of_a_row_that_pandas_wrote_is_no_feature(tmp_path: Path) -> None:
    rows = [f"{row},{row % 7},{int(row > 15)}" for row in range(ROWS)]
    spec = table(tmp_path / "t.csv", "Unnamed: 0,b,y", rows)
    assert load(spec).features == ("b",)
    assert load(f"{spec}&omit=Unnamed: 0").features == ("b",)


@pytest.mark.parametrize("start", [0, 1])
def test_a_column_that_counts_the_rows_of_each_file_is_left_out(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, start: int
) -> None:
    for site in "pq":
        rows = [f"{row + start},{row % 7},{row * row % 2}" for row in range(ROWS)]
        table(tmp_path / f"{site}.csv", "id,b,y", rows)
    spec = f"csv:{tmp_path}/*.csv#label=y"
    assert read_data(spec, Plan(n=2)).dataset().features == ("b",)
    assert "left out id: an identifier" in caplog.text
    described = Plan(n=2, model="custom", table={"label": "y"})
    assert read_data(spec, described).dataset().features == ("b",)
    assert "kept" not in caplog.text
    # A user's model of plain numbers may have a fixed width.
    assert read_data(spec, Plan(n=2, model="custom")).dataset().features == ("b", "id")
    assert "look like identifiers: id; #omit" in caplog.text


def test_a_column_that_codes_the_label_is_warned_of(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    rows = [f"{row % 7},{row % 3 + 1},{'uvw'[row % 3]}" for row in range(ROWS)]
    load(table(tmp_path / "t.csv", "a,code,y", rows))
    assert "one value for each label in every row: code;" in caplog.text


def test_true_among_numbers_is_1_in_parquet_as_in_csv(tmp_path: Path) -> None:
    cells = ["True", "1", "0"] * 10
    pq.write_table(pa.table({"a": cells, "y": Y}), tmp_path / "t.parquet")
    table(tmp_path / "t.csv", "a,y", [f"{a},{y}" for a, y in zip(cells, Y, strict=True)])
    for kind in ("csv", "parquet"):
        data = load(f"{kind}:{tmp_path}/t.{kind}#label=y")
        assert data.train_x[:, 0].tolist() == (data.train_y < 2).tolist()


def test_text_columns_of_every_arrow_type_are_read(tmp_path: Path) -> None:
    for kind in (pa.string(), pa.large_string(), pa.string_view()):
        names = pa.array(["u", "v", "w"] * 10, kind)
        pq.write_table(pa.table({"a": X[:, 0], "y": names}), tmp_path / "t.parquet")
        assert load(f"parquet:{tmp_path}/t.parquet#label=y").class_names == ("u", "v", "w")


@pytest.mark.parametrize("noted", [b"null", b"5", b'{"a": 1}', b'"a"', b'[["a"]]'])
def test_notes_of_pandas_that_are_damaged_are_passed_over(tmp_path: Path, noted: bytes) -> None:
    content = pa.table({"a": X[:, 0], "b": X[:, 1], "y": Y})
    content = content.replace_schema_metadata({"pandas": b'{"index_columns": ' + noted + b"}"})
    pq.write_table(content, tmp_path / "t.parquet")
    assert load(f"parquet:{tmp_path}/t.parquet#label=y").features == ("a", "b")


@pytest.mark.parametrize("kind", ["csv", "npz", "images", "text", "parquet"])
def test_a_nul_in_a_spec_is_refused(kind: str) -> None:
    assert "a NUL character" in refusal(f"{kind}:a\0b")


# Arrays


def test_labels_of_bytes_are_utf8(tmp_path: Path) -> None:
    for code, read in (("utf-8", True), ("latin-1", False)):
        names = np.array([name.encode(code) for name in ("café", "bar", "zoo")])[Y]
        spec = arrays(tmp_path / "t.npz", x=X, y=names)
        if read:
            assert load(spec).class_names == ("bar", "café", "zoo")
        else:
            assert "labels are bytes that are not UTF-8" in refusal(spec)


def test_float_labels_beyond_what_floats_tell_apart_are_refused(tmp_path: Path) -> None:
    spec = arrays(tmp_path / "t.npz", x=X, y=np.array([0, 1e20, 1e21])[Y])
    assert "labels must be whole numbers" in refusal(spec)


def test_bytes_in_training_and_other_numbers_in_test_are_refused(tmp_path: Path) -> None:
    scaled = BYTES / np.float32(255)
    for train, test in ((BYTES, scaled), (scaled, BYTES)):
        spec = arrays(tmp_path / "t.npz", x_train=train, y_train=Y, x_test=test, y_test=Y)
        assert "only one of x_train and x_test holds bytes" in refusal(spec)


def test_arrays_that_are_not_read_are_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    load(arrays(tmp_path / "t.npz", x=X, y=Y, x_test=X, y_test=Y))
    assert "skipped the arrays x_test, y_test" in caplog.text


def test_objects_in_npz_are_refused_with_what_to_do(tmp_path: Path) -> None:
    names = np.array(["u", "v", "w"], dtype=object)[Y]
    assert "y.astype(str)" in refusal(arrays(tmp_path / "t.npz", x=X, y=names))


def test_damaged_npz_files_are_refused_in_training_and_prediction(tmp_path: Path) -> None:
    path, draw = tmp_path / "t.npz", random.Random(1)
    np.savez_compressed(path, x=X, y=Y)
    card, content, refused = card_of(load(f"npz:{path}")), path.read_bytes(), 0
    for _ in range(100):
        damaged = bytearray(content)
        for _ in range(draw.randint(1, 4)):
            damaged[draw.randrange(len(damaged))] = draw.randrange(256)
        path.write_bytes(damaged)
        for read in (lambda: load(f"npz:{path}"), lambda: read_inputs(path, card)):
            try:
                read()
            except UserError:
                refused += 1
    assert refused > 100


def test_numbers_below_0_do_not_come_from_bytes(tmp_path: Path) -> None:
    card = card_of(load(arrays(tmp_path / "t.npz", x=BYTES, y=Y)))
    np.savez(tmp_path / "new.npz", x=BYTES / np.float32(127.5) - 1)
    with pytest.raises(UserError, match="numbers from -1 to 1; the model's were bytes"):
        read_inputs(tmp_path / "new.npz", card)


def test_standardised_inputs_in_another_unit_are_warned_of(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    spec = arrays(tmp_path / "t.npz", x=BYTES, y=Y)
    card = card_of(load(f"{spec}#standardise=yes"))
    read_inputs(tmp_path / "t.npz", card)
    assert "in the same unit" not in caplog.text
    for factor in (1 / 255, 255):
        caplog.clear()
        np.savez(tmp_path / "new.npz", x=BYTES * np.float32(factor))
        read_inputs(tmp_path / "new.npz", card)
        assert "are they in the same unit?" in caplog.text


@pytest.mark.parametrize("option", ["", "#standardise=yes"])
def test_an_image_is_refused_for_a_model_of_other_numbers_than_bytes(
    tmp_path: Path, option: str
) -> None:
    spec = arrays(tmp_path / "t.npz", x=BYTES / np.float32(255), y=Y)
    card = card_of(load(f"{spec}{option}"))
    Image.new("RGB", (5, 6)).save(tmp_path / "t.png")
    with pytest.raises(UserError, match="arrays of other numbers than bytes"):
        read_inputs(tmp_path / "t.png", card)


# Images


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_a_turned_tiff_is_read_as_a_turned_png(tmp_path: Path, dtype: type) -> None:
    turned = Image.Exif()
    turned[0x112] = 6
    pixels = np.arange(60, dtype=dtype).reshape(6, 10) * dtype(4)
    found = {
        suffix: load(image_folder(tmp_path / suffix, Image.fromarray(pixels), suffix, exif=turned))
        for suffix in (".png", ".tif")
    }
    for dataset in found.values():
        assert dataset.shape == (1, 10, 6)
        ratio = dataset.train_x[0, 0] / np.maximum(np.rot90(pixels, -1), 1)
        np.testing.assert_allclose(ratio[:, :-1], 255 / np.iinfo(dtype).max, rtol=1e-6)
    assert found[".png"].schema == found[".tif"].schema


@pytest.mark.parametrize("kind", [np.int32, np.float32])
def test_tiffs_of_an_unknown_range_are_refused(tmp_path: Path, kind: type) -> None:
    spec = image_folder(tmp_path / "i", Image.fromarray(np.full((6, 10), 90, kind)), ".tif")
    assert "pixels, of an unknown range" in refusal(spec)


def test_what_is_transparent_in_16_bits_shows_white(tmp_path: Path) -> None:
    pixels = np.full((6, 10), 1000, np.uint16)
    pixels[:3] = 2000
    image = Image.fromarray(pixels)
    dataset = load(image_folder(tmp_path / "i", image, ".png", transparency=1000))
    assert (dataset.train_x[:, :, 3:] == 255).all()
    np.testing.assert_allclose(dataset.train_x[:, :, :3], 2000 * 255 / 65535, rtol=1e-6)


def test_folders_beside_train_and_test_are_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for part in ("train", "val"):
        image_folder(tmp_path / "i" / part, Image.new("L", (5, 4)), ".png")
    load(f"images:{tmp_path}/i")
    assert "skipped val: only train and test are read" in caplog.text


def test_an_empty_class_is_listed_however_its_accents_are_stored(tmp_path: Path) -> None:
    spec = image_folder(tmp_path / "i", Image.new("L", (5, 4)), ".png")
    (tmp_path / "i" / "u\u0308").mkdir()
    assert load(spec, class_names=("a", "b", "\u00fc")).classes == 3


# Text

LINE = "the cat sat on the mat and the dog lay on the café floor all day"


def test_a_text_means_the_same_however_its_accents_are_stored(tmp_path: Path) -> None:
    found = []
    for name, accent in (("c.txt", "\u00e9"), ("d.txt", "e\u0301")):
        (tmp_path / name).write_text(f"{LINE.replace('é', accent)}\n" * 20)
        found.append(load(f"text:{tmp_path / name}#window=3"))
    assert found[0].schema == found[1].schema
    assert "café" in (found[0].class_names or ())
    np.testing.assert_array_equal(found[0].train_x, found[1].train_x)


def test_lines_to_predict_end_where_those_of_training_do(tmp_path: Path) -> None:
    (tmp_path / "t.txt").write_text(f"{LINE}\u2028once more\f{LINE}\n" * 20)
    card = card_of(load(f"text:{tmp_path}/t.txt#window=3"))
    assert len(read_inputs(tmp_path / "t.txt", card)) == 20


def test_a_quote_that_is_not_closed_does_not_swallow_a_text(tmp_path: Path) -> None:
    rows = [f"topic,{LINE}\n"] * 40
    rows[10] = f'topic,"{LINE}\n'
    (tmp_path / "t.csv").write_text("".join(rows))
    assert "line 11: unexpected end of data" in refusal(f"text:{tmp_path}/t.csv#window=3")
