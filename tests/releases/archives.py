"""The archives of earlier releases, and comparisons with what they hold."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import numpy as np
import pandas as pd
from safetensors.numpy import load_file

from peer.base.files.checksummed import _checksum
from peer.storage.originals import ORIGINAL
from peer.storage.state import IDENTITY, PEERS

TOLERANCE = 1e-5
"""Processors round differently. The last rounds of a case move its weights far more."""


def unpack(release: str, folder: Path) -> Path:
    """Unpack an archive into a folder, and return the folder."""
    with tarfile.open(Path(__file__).with_name(f"{release}.tar.xz")) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(folder)
    return folder


def forget_ports(federation: Path) -> None:
    """Remove the stored ports, which may be another program's here, in the release's own format."""
    for file in federation.glob(f"*/{IDENTITY}"):
        file.with_name(PEERS).unlink(missing_ok=True)
        fields = json.loads(file.read_bytes()) | {"ports": []}
        del fields["checksum"]
        file.write_text(json.dumps(fields | {"checksum": _checksum(fields)}), encoding="utf-8")


def files_in(folder: Path) -> dict[Path, bytes]:
    """Return the content of the files below a folder, without locks and unfinished files."""
    files = (file for file in folder.rglob("*") if file.is_file() and file.name != "lock")
    return {f.relative_to(folder): f.read_bytes() for f in files if not f.name.startswith(".")}


def assert_originals_kept(federation: Path, before: dict[Path, bytes]) -> None:
    """Every node has a copy of the `files_in` its federation, and no other copy."""
    kept = {
        state.relative_to(federation) / name: content
        for state in federation.iterdir()
        for name, content in files_in(state / ORIGINAL).items()
    }
    # Only the ledger goes on, so that the way back resets no budget.
    for ledger in (name for name in kept if name.name == "privacy.json"):
        now = json.loads((federation / ledger).read_bytes())["spent"]
        if json.loads(kept[ledger])["spent"] == now and kept[ledger] != before.get(ledger):
            before = before | {ledger: kept[ledger]}
    assert kept == before != {}
    assert not list(federation.glob(f"*/{ORIGINAL}-*"))


def assert_same_weights(new: Path, old: Path, tolerance: float = TOLERANCE, more: str = "") -> None:
    """`more` ends the names of tensors that the old release did not store."""
    ours, theirs = load_file(new), load_file(old)
    assert {name for name in ours if not (more and name.endswith(more))} == theirs.keys()
    for name, weights in theirs.items():
        np.testing.assert_allclose(ours[name], weights, rtol=0, atol=tolerance, err_msg=name)


def assert_same_table(new: Path, old: Path) -> None:
    """New columns may appear; times differ."""
    theirs = pd.read_csv(old).drop(columns="seconds", errors="ignore")
    pd.testing.assert_frame_equal(pd.read_csv(new)[theirs.columns], theirs)
