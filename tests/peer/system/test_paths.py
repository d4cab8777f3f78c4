"""The paths of this system pass wherever a spec has a colon."""

from pathlib import Path

import pytest

from peer.base.dry.mirror import inside, outside
from peer.base.flower_script import script_at
from peer.data.dataset.classes import ClassPlan
from peer.data.sources.registry import parse_spec
from peer.tables.sources.sites import file_names


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "My Data").mkdir()
    return tmp_path / "My Data"


@pytest.mark.parametrize(
    ("prefix", "name", "source"),
    [
        ("", "a b.csv", "table"),
        ("", "a.npz", "npz"),
        ("", "no suffix", "table"),
        ("table:", "a.csv", "table"),
        ("images:", "pets", "images"),
    ],
)
def test_an_absolute_path_names_data(folder, prefix, name, source):
    _, request = parse_spec(f"{prefix}{folder / name}#test=0.5", ClassPlan())
    assert request.text == f"{source}:{folder / name}"
    assert request.parts == (str(folder / name),)


def test_a_relative_path_names_data():
    assert parse_spec(str(Path("data", "north")), ClassPlan())[1].text.startswith("table:")


def test_a_module_of_one_letter_is_no_drive():
    assert parse_spec("c:loaders(0)", ClassPlan())[1].text == "c:loaders(0)"


def test_an_absolute_path_names_a_flower_client(folder):
    (folder / "client.py").touch()
    assert script_at(Path(f"{folder / 'client.py'}:app")) == (str(folder), "client", "app")


def test_sites_have_the_same_names_on_every_system(folder):
    files = [str(folder / site / "rows.csv") for site in ("north", "south")]
    assert file_names(files) == ["north/rows", "south/rows"]


def test_every_path_has_a_place_in_a_mirror(folder, tmp_path):
    place = inside(tmp_path / "root", folder)
    assert place.is_relative_to(tmp_path / "root")
    assert outside(tmp_path / "root", place) == folder
