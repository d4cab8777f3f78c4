"""What a coordinator keeps across restarts: the models, and every peer's assignment.

`coordinator.json` is written before the first round, so that its loss is noticed, and replaced
after every round. With IFCA and FedAvg it names the models beside it. With CFL the tree is written
after it, and the tree decides: a crash between the two leaves the round before.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

from bootstrap.methods.cfl.tree_store import TREE, TreeStore
from bootstrap.methods.exchanges import ClusterRounds, Method, ModelRounds
from bootstrap.methods.tensor_store import TensorDigest, TensorFiles
from peer.base.files.checksummed import Checksummed
from peer.errors import StateError
from peer.network.wire.fields import Digest, Index, ModelNumber, PeerId, Round
from peer.plan import Plan
from peer.rounds.assignment import ClusterAssignment
from peer.storage.runs.rows import holds_rows

FILE = "coordinator.json"
MODELS = "cluster-models"

_Size = Annotated[int, Field(ge=1, le=2**40)]


class Layout(BaseModel):
    """What all peers must agree on: the model's digest, its numbers of values and of trained
    values, and the permutation's fingerprint, "" without one. A stored digest of "" is not known,
    and the next report tells it."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    model: Digest
    size: _Size
    trainable: _Size
    fingerprint: Annotated[str, Field(pattern=r"^([0-9a-f]{16})?$")]


class _Saved(Checksummed):
    """What the file holds."""

    plan: Digest
    t: Round
    layout: Layout
    draw: Annotated[int, Field(ge=0)]
    owners: dict[Index, PeerId]
    places: dict[Index, ModelNumber]
    trained: dict[Index, ModelNumber]
    present: tuple[Index, ...]
    models: tuple[TensorDigest | None, ...]


@dataclass(frozen=True)
class Saved:
    """A coordinator after its last finished round: `method.version`.

    `owners` are the peers' ids by index; `present` who was there at or just before the round's end.
    """

    layout: Layout
    method: Method
    owners: dict[int, str]
    assignment: ClusterAssignment
    present: tuple[int, ...]


class CoordinatorStore:
    """Keeps the coordinator of `plan` in a state directory, which must be there."""

    def __init__(self, directory: Path, plan: Plan) -> None:
        self._directory = directory
        self._plan = plan
        self._tensors = TensorFiles(directory / MODELS)
        self._tree = TreeStore(directory / TREE, plan.digest)

    def save(self, saved: Saved) -> None:
        """Write all of it. Raises StateError when that cannot be done."""
        method = saved.method
        try:
            models: tuple[str | None, ...] = ()
            if isinstance(method, ModelRounds):
                (self._directory / MODELS).mkdir(exist_ok=True)
                models = tuple(
                    None if model is None else self._tensors.write(model) for model in method.own
                )
            record = _Saved(
                plan=self._plan.digest, t=method.version, layout=saved.layout, draw=method.draw,
                owners=saved.owners, places=dict(saved.assignment.places),
                trained=dict(saved.assignment.trained), present=saved.present, models=models,
            )  # fmt: skip
            record.write(self._directory / FILE)
            if isinstance(method, ClusterRounds):
                self._tree.save(method.server.tree, method.version)
            else:
                self._tensors.keep({digest for digest in models if digest is not None})
        except OSError as error:
            raise StateError(f"cannot write to {self._directory}: {error.strerror}") from None

    def load(self) -> Saved | None:
        """Return what was saved; None where no round has been finished.

        Raises StateError when it is damaged, lost, or of another plan.
        """
        path = self._directory / FILE
        try:
            record = _Saved.load(path)
        except FileNotFoundError:
            if self._learned():
                raise StateError(
                    f"{self._directory} holds a run but no {FILE}",
                    "restore it from a copy, or begin anew, every node with another --state",
                ) from None
            return None
        if record.plan != self._plan.digest:
            raise StateError(f"{path} belongs to a federation of another plan")
        if record.t == 0:
            return None
        assignment = ClusterAssignment(record.places, record.trained)
        if not self._plan.traits.sends_updates:
            return self._saved(record, self._models(record), assignment)
        loaded = self._tree.load(record.layout.size, record.layout.trainable)
        # A crash may come between the two files. Without places, rounds were being skipped.
        oldest = record.t - 1 if record.places else 0
        if loaded is None or not oldest <= loaded[1] <= record.t:
            raise StateError(f"the tree beside {path} is lost, or of another round")
        tree, t = loaded
        if t == 0:
            return None
        if t < record.t:
            assignment = ClusterAssignment(dict(tree.places))
        return self._saved(record, ClusterRounds(self._plan, tree, t), assignment)

    def _learned(self) -> bool:
        """Return whether there is what is only written once the file is there."""
        return (
            (self._directory / TREE).exists()
            or any((self._directory / MODELS).glob("*.safetensors"))
            or holds_rows(self._directory)
        )

    def _models(self, record: _Saved) -> Method:
        method = ModelRounds(self._plan, record.layout.trainable)
        if len(record.models) != method.c:
            raise StateError(f"{self._directory / FILE} does not hold {method.c} models")
        shape = (record.layout.size,)
        models = [None if d is None else self._tensors.read(d, shape) for d in record.models]
        method.restore(record.t, record.draw, record.places, models)
        return method

    @staticmethod
    def _saved(record: _Saved, method: Method, assignment: ClusterAssignment) -> Saved:
        return Saved(record.layout, method, dict(record.owners), assignment, record.present)
