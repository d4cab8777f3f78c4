"""Each replica of docker-compose.yml holds a folder of its own, which outlasts its container."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "deploy/image/hold-state.sh"


@pytest.fixture
def up(tmp_path):
    """Starts containers of some names, returns their states, and stops them."""

    def run(*names):
        with ExitStack() as running:
            return [start(name, running) for name in names]

    def start(name, running):
        (own := tmp_path / name).mkdir(exist_ok=True)
        variables = {"STATES": tmp_path / "states", "OWN_VOLUME": own, "TMPDIR": own}
        process = subprocess.Popen(
            ["sh", SCRIPT, "sh", "-c", 'echo "${0#--state=}"; cat'],
            env=os.environ | variables | {"HOSTNAME": name},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        return Path(running.enter_context(process).stdout.readline().strip())

    return run


def test_a_container_keeps_its_folder_and_new_ones_take_over(up):
    first = up("a", "b", "c")
    assert [state.name for state in first] == ["0", "1", "2"]
    assert up("c", "a", "b") == [first[2], first[0], first[1]]
    assert up("d", "e", "f") == first


def test_the_state_in_a_containers_own_volume_is_taken_over_once(up, tmp_path):
    (tmp_path / "a/models").mkdir(parents=True)
    (tmp_path / "a/identity.json").write_text("old")
    (tmp_path / "a/models/peer-000.safetensors").write_text("old")
    (state,) = up("a")
    assert (state / "identity.json").read_text() == "old"
    (state / "models/peer-000.safetensors").write_text("new")
    assert up("a") == [state]
    assert (state / "models/peer-000.safetensors").read_text() == "new"
