"""Devices with tables of patients: live ones with tickets, and the first steps of one alone."""

from pathlib import Path

from panmesh import PeerSettings
from peer.base.sources import as_sources
from peer.data.dataset.partition import deal
from peer.data.encoding.summary import merge
from peer.runtime.data.data_source import DataSource
from peer.runtime.owner.floors import Floors
from peer.runtime.start.start_checks import check_start
from peer.storage.state import StateDirectory
from tests.privacy.drawn import patients
from tests.support.wiretap import WHO


def start(made, names, options="", **settings):
    """Start a live device for each letter of `names`."""
    for name in names:
        patients(ord(name)).to_csv(f"{name}.csv", index=False)
        WHO.set(name)
        made.peer(name, data=f"{name}.csv{options}", **settings)
    WHO.set(None)


async def serve_next(made, plan):
    """Have the node serve a plan as its next generation."""
    plan = plan.model_copy(update={"generation": made.directory.plan().generation + 1})
    await made.stop("node")
    (made.directory.path / "plan.toml").write_text(plan.to_toml())
    made.directory.clear_for(plan)
    await made.serve()
    return plan


def has_learned(made, name, generation=1):
    """Tell whether a device has a model of a generation."""
    state = made.folder / name
    try:
        text = (state / "plan.toml").read_text()
    except FileNotFoundError:
        return False
    is_its = generation == 1 or f"generation = {generation}\n" in text
    return is_its and (state / "usable.safetensors").exists()


async def learned(made, names, generation=1):
    await made.until(lambda: all(has_learned(made, name, generation) for name in names))


def sent_by(tap, names):
    """Return all bytes that some devices have sent, in small letters."""
    frames = (frame for name in names for _, frames in tap.sent[name] for frame in frames)
    return b"\n".join(frames).lower()


def read(plan, data, state="state", **floors):
    """Return the summary and the data of a device that starts by a plan. Raises UserError."""
    settings = PeerSettings(state=Path(state), sources=as_sources(data), **floors)
    with StateDirectory(settings.state) as held:
        Floors.of(settings).keep(held.path)
        Floors.of(settings).check(plan)
        check_start(plan, 0, settings, None)
        source = DataSource(plan, settings, held)
        if (summary := source.read(0, None)) is not None:
            source.encode(merge({0: summary}, plan))
        return summary, deal(source.take()[0], plan, 0, own=True)
