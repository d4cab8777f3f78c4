"""A start converts the states of every archive, and a kill at any of its writes loses nothing."""

import shutil
from dataclasses import asdict
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from bootstrap.registry.encoding_store import EncodingStore
from bootstrap.registry.upgrade import upgrade_fleet, upgrade_run
from panmesh import PeerSettings, Plan
from peer.base.files.checksummed import write_fields
from peer.base.files.formats import Format
from peer.base.files.shelf import SHELF
from peer.network.wire.fields import Stage
from peer.storage.checkpoint import CHECKPOINTS, USABLE, is_outdated, read_checkpoint, shelved_for
from peer.storage.generations import keep_for_rollback, stored_plan
from peer.storage.kept_models import kept_models
from peer.storage.originals import ORIGINAL, needs_upgrade
from peer.storage.owner.known_table import KNOWN_TABLE, KnownTable
from peer.storage.remembered import REMEMBERED, Remembered
from peer.storage.state import IDENTITY, StateDirectory, stored_card, stored_sides, stored_spent
from peer.storage.upgrade import upgrade_state
from tests.releases.archives import files_in, unpack
from tests.support.kill_moments import distinct, left_by_kills

ARCHIVES = [
    file.name.removesuffix(".tar.xz")
    for file in sorted(Path(__file__).parent.glob("*.tar.xz"))
    if not file.name.endswith(("-sweep.tar.xz", "-studies.tar.xz"))  # these hold no state
]
WRITES = ("os.rename", "os.remove", "os.link")
"""Every file is linked, or written under a temporary name, so only these change a state."""


@pytest.fixture(scope="module", params=ARCHIVES)
def stores(request, tmp_path_factory):
    """An archive's stores. Tests change copies only."""
    return unpack(request.param, tmp_path_factory.mktemp("stores"))


def upgrade_device(path):
    with StateDirectory(path) as state:
        upgrade_state(state)


def checkpoints_in(state):
    return sorted([*state.glob(CHECKPOINTS), *state.glob(USABLE)])


def read(state):
    """Return what readers get of a device's state."""
    sides, plan = stored_sides(state), stored_plan(state)
    return {
        "checkpoints": [asdict(read_checkpoint(file)) for file in checkpoints_in(state)],
        "card": stored_card(state),
        "sides": sides and sides._asdict(),
        "spent": stored_spent(state),
        "plan": plan and (plan.digest, plan.to_toml()),
    }


def without_copies(state):
    files = files_in(state).items()
    return {name: content for name, content in files if not name.parts[0].startswith(ORIGINAL)}


def fullest(states):
    """Return the state with the most files, whose upgrade has the most writes."""
    return max(sorted(states), key=lambda state: len(files_in(state)))


def is_served(registry):
    """Tell whether a node would start from a registry, which is of no earlier generation."""
    return "earlier" not in registry.parts


def assert_kills_lose_nothing(source, upgrade, folder, read=None):
    state = shutil.copytree(source, folder / "state")
    before, expected = files_in(state), read and read(state)
    moments = distinct(left_by_kills(partial(upgrade, state), state, folder / "moments", WRITES))
    upgraded, copy = without_copies(state), files_in(state / ORIGINAL)
    replaced = {name for name in before if upgraded.get(name) != before[name]}
    assert replaced
    assert replaced <= copy.keys()
    assert copy.items() <= before.items()
    assert len(moments) > len(copy) + len(replaced)
    for moment in moments:
        if (moment / ORIGINAL).exists():
            assert files_in(moment / ORIGINAL) == copy
            np.testing.assert_equal(read and read(moment), expected)
        else:
            assert files_in(moment).items() >= before.items()
            if moment != moments[0]:
                continue  # it differs from the first only in an unfinished copy
        upgrade(moment)
        assert without_copies(moment) == upgraded
        assert files_in(moment / ORIGINAL) == copy
    shutil.rmtree(folder / "moments")


def test_a_converted_state_reads_the_same_and_is_converted_once(stores, tmp_path, caplog):
    sources = [file.parent for file in sorted(stores.rglob(IDENTITY))]
    one_of_each_federation = {source.parent: source for source in sources}.values()
    assert one_of_each_federation
    for number, source in enumerate(one_of_each_federation):
        state = shutil.copytree(source, tmp_path / str(number))
        upgrade_device(state)
        np.testing.assert_equal(read(state), read(source), err_msg=str(source))
        assert not needs_upgrade(state / IDENTITY)
        assert not any(map(is_outdated, checkpoints_in(state)))
        upgraded = files_in(state)
        upgrade_device(state)
        assert files_in(state) == upgraded
    assert "damaged" not in caplog.text


def test_the_copy_has_every_model_of_a_device(stores, tmp_path):
    source = fullest(file.parent for file in stores.rglob(IDENTITY))
    state = shutil.copytree(source, tmp_path / "state")
    shelved = shelved_for(checkpoints_in(state))
    needed = {
        name
        for name in files_in(state)
        if name.suffix != ".pem" and (name.parts[0] != SHELF or name.name in shelved)
    }
    upgrade_device(state)
    assert needed - files_in(state / ORIGINAL).keys() == set()


def test_a_kill_at_any_write_of_a_devices_upgrade_loses_nothing(stores, tmp_path):
    source = fullest(file.parent for file in stores.rglob(IDENTITY))
    assert_kills_lose_nothing(source, upgrade_device, tmp_path, read)


def test_a_kill_at_any_write_of_a_nodes_upgrade_loses_nothing(stores, tmp_path):
    source = fullest(file.parent for file in stores.rglob("registry.json") if is_served(file))
    if source.name == "run":
        source, upgrade = source.parent, lambda fleet: upgrade_fleet(fleet, fleet / "run")
    else:
        plan = Plan.load(max(source.parent.rglob("plan.toml")))
        upgrade = partial(upgrade_run, plan=plan)
    assert_kills_lose_nothing(source, upgrade, tmp_path)


def test_a_configuration_with_a_removed_key_is_read(tmp_path, caplog):
    config = tmp_path / "peer.toml"
    config.write_text("share_frozen = true\nthreads = 2\n", encoding="utf-8")
    assert PeerSettings.gather(config=config).threads == 2
    assert "share_frozen is ignored" in caplog.text


def test_a_remembered_spec_loses_its_version(tmp_path):
    for name in (REMEMBERED, KNOWN_TABLE):
        write_fields(tmp_path / name, Format("state", 15), {"data": "t.csv#label=y&version=3"})
    assert Remembered.of(tmp_path).data == KnownTable.stored(tmp_path).data == "t.csv#label=y"


def test_a_node_reads_that_its_models_have_no_encoding(tmp_path):
    write_fields(tmp_path / "encoding.json", Format("state", 15), {"stage": "as-before"})
    store = EncodingStore(None, tmp_path)
    store.load()
    assert store.standing.stage is Stage.NO_ENCODING


def test_a_converted_model_is_not_kept_a_second_time(tmp_path):
    state = unpack("44079994-fleet", tmp_path) / "fleet/north"
    kept = kept_models(state)
    upgrade_device(state)
    keep_for_rollback(state)
    assert kept_models(state) == kept != []
