"""Large arrays lie on the shelf once, and stay for as long as anything needs them."""

import numpy as np
import pytest

from peer.base.files.shelf import LARGE, Shelf, arrays_at, kept, place_of, set_aside, unload_pages


def large(value):
    return np.full(LARGE // 4, value, np.float32)


def files(shelf):
    return sorted(shelf.folder.glob("*"))


def test_only_a_large_array_is_set_aside_and_an_equal_one_is_not_written_again(tmp_path):
    shelf, small = Shelf(tmp_path), np.ones(9)
    with shelf.in_use():
        assert set_aside(small) is small
        first = set_aside(large(1))
        (file,) = files(shelf)
        written = file.stat().st_ino
        second = set_aside(large(1))
    unload_pages()
    assert [own.stat().st_ino for own in files(shelf)] == [written]
    np.testing.assert_array_equal([first, second], [large(1)] * 2)
    assert not first.flags.writeable


@pytest.mark.parametrize("size", [9, LARGE])
def test_what_is_kept_does_not_follow_its_source(tmp_path, size):
    source = np.ones(size, np.float32)
    with Shelf(tmp_path).in_use():
        copy = kept(source)
    source += 1
    assert copy.max() == 1


def test_a_file_goes_once_no_checkpoint_and_no_array_needs_it(tmp_path):
    shelf = Shelf(tmp_path)
    with shelf.in_use():
        arrays = [set_aside(large(value)) for value in range(3)]
    stored, held, _ = (place_of(own, shelf.folder).file for own in arrays)
    arrays = arrays[1]
    shelf.keep_only({stored})
    assert {file.name for file in files(shelf)} == {stored, held}


def test_a_place_gives_its_array_unless_it_is_damaged_or_elsewhere(tmp_path):
    shelf = Shelf(tmp_path)
    with shelf.in_use():
        place = place_of(set_aside(large(2))[5:], shelf.folder)
    np.testing.assert_array_equal(arrays_at({"a": place}, shelf.folder)["a"], large(2)[5:])
    for wrong in ({"file": "../plan.toml"}, {"dtype": "O"}, {"offset": LARGE}):
        with pytest.raises(ValueError, match=r"outside|no numbers|buffer"):
            arrays_at({"a": place._replace(**wrong)}, shelf.folder)
    with (shelf.folder / place.file).open("r+b") as file:
        file.write(b"1")
    with pytest.raises(ValueError, match="damaged"):
        arrays_at({"a": place}, shelf.folder)
