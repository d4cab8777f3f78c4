"""Which variables of a library tell that a worker lacks what the program has set."""

import sys
import uuid
from types import ModuleType

import pytest

from simulations.running import program_state


@pytest.mark.parametrize(
    ("in_worker", "in_program", "difference"),
    [
        (uuid.uuid4().hex, uuid.uuid4().hex, None),
        (str(uuid.uuid4()), str(uuid.uuid4()), None),
        ("fast", "exact", "library.VALUE"),
        (1, 2, "library.VALUE"),
    ],
    ids=["hex", "with dashes", "text", "number"],
)
def test_a_library_may_draw_a_name_for_each_import(monkeypatch, in_worker, in_program, difference):
    others = program_state.loaded_packages()
    library = ModuleType("library")
    monkeypatch.setitem(sys.modules, "library", library)
    monkeypatch.setattr(program_state, "is_users_module", lambda module: False)
    library.VALUE = in_worker
    of_worker = program_state.variables_beyond(others)
    library.VALUE = in_program
    assert program_state.first_difference(of_worker) == difference
