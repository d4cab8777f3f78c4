"""The app in the process of a dry run, where all of it runs but real trainings and evaluations."""

from __future__ import annotations

import io
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stdout
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import numpy as np
from flwr.app import Context, RecordDict

from peer.base.dry.child import Surroundings, is_dry_run
from peer.base.dry.mirror import folders_in
from peer.base.dry.new_files import set_aside
from peer.base.dry.process import DryProcess
from peer.base.flower_app import FlowerApp, config_of
from peer.base.imports import on_import
from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.compute.global_generators import Generators, seed_generators, seeded, seeded_rng
from peer.errors import UserError
from peer.learning.flower.client import Answer, Call, Node, NotImplementedByAppError
from peer.learning.flower.clients import Clients
from peer.learning.flower.importing import (
    WholeApp,
    import_app,
    import_client,
    set_variables,
    variables_of_program,
)
from peer.learning.flower.instructions import EVALUATE, TRAIN
from peer.learning.flower.rehearsal.run import rehearse
from peer.learning.flower.rehearsal.transcript import (
    NeedsRealRepliesError,
    NeedsServerError,
    Setting,
    Transcript,
)
from peer.learning.flower.rehearsal.without_data import pass_over_failure
from peer.learning.flower.replies import kept_metrics, metrics_in, numbers_in
from peer.learning.flower.running import app_errors, import_flower
from peer.learning.flower.scripts import ScriptFacts
from peer.learning.flower.server import ServerSide, server_side
from peer.learning.learner import LocalState

_LONGEST_GAP = 10
"""[choice] A central evaluation may answer only in every so many rounds."""
_NOTICE_SECONDS = 20.0
"""A ServerApp's dry run that takes long says so at this interval."""


class Shown(NamedTuple):
    """What a dry run has shown of the `server`, and of a `script`.

    Attributes:
        generators: those that the ClientApp's import has seeded.
        folder: that of its process.
    """

    server: ServerSide
    generators: Generators
    script: ScriptFacts | None
    uses_torch: bool
    folder: Path


def dry_process(app: FlowerApp, seed: int) -> DryProcess[DryApp]:
    """Return a process for an app under a plan's `seed`. It starts with its first call."""
    if is_dry_run():
        hint = "call panmesh from another file, or give the client itself as flower"
        raise UserError(f"{app.name} calls panmesh while panmesh imports it", hint)
    _ = app.code  # the app keeps it, and only this process can tell it for an object that it holds
    return DryProcess(
        partial(DryApp, app, seed, variables_of_program(app)),
        [*map(Path, app.places), *folders_in(app.whole_run_config(), config_of(app.node_config))],
    )


class DryApp:
    """An app under a plan's `seed`, with the program's `variables`. Its methods raise UserError
    when the app fails."""

    def __init__(
        self,
        app: FlowerApp,
        seed: int,
        variables: Mapping[str, list[bytes]],
        surroundings: Surroundings,
    ) -> None:
        import_flower()
        self._hooks = ExitStack()
        for module, own in variables.items():
            self._hooks.enter_context(on_import(module, partial(set_variables, own)))
        self.seed = seed
        self.surroundings = surroundings
        self._app = replace(app, folder=surroundings.place_of(app.folder))
        vars(self._app)["code"] = app.code
        self._placed = surroundings.mirror.placed
        self._first_seed = integer_seed(seed, Purpose.INITIAL_WEIGHTS)
        self._whole: WholeApp | None = None
        self._client: object = None
        self._transcript: Transcript | None = None
        self._told_at = time.monotonic()

    def whole(self) -> WholeApp:
        """Return both parts, which are imported at the first call."""
        if self._whole is None:
            self._whole = import_app(self._app, self._first_seed)
            self._client = self._whole.client.app
        return self._whole

    def clients(self, nodes: Sequence[Node]) -> Clients:
        """Return the ClientApp at some nodes."""
        return Clients(self.whole().client, [*map(self._node_here, nodes)], self.seed)

    def _node_here(self, node: Node) -> Node:
        return Node(node.index, self._placed(node.run_config), self._placed(node.node_config))

    def script_facts(self) -> ScriptFacts | None:
        """Return what the run of a script shows."""
        return self.whole().script

    @contextmanager
    def as_server(self) -> Iterator[Context]:
        """Yield the context of the ServerApp, with the generators that make its first weights."""
        with (
            on_import("torch", lambda torch: torch.set_num_threads(1)),  # as peers have it
            seed_generators(self._first_seed, self.whole().server.generators),
            patch.object(np.random, "default_rng", partial(seeded_rng, np.random.default_rng)),
        ):
            yield Context(1, 1, {}, RecordDict(), self._placed(self._app.whole_run_config()))

    def show(self, setting: Setting) -> Shown:
        """Run the ServerApp, and return what peers take over of it."""
        lost = {}
        try:
            transcript = self._rehearse(setting)
        except NeedsServerError:
            raise
        except UserError as error:
            if error.__cause__ is None:  # it is a refusal of ours
                raise
            transcript = self._rehearse_without_data(setting, error)
            lost["server"] = (
                "the app's own Server, its central evaluation and what they load are left out, "
                f"since {error.message}"
            )
        if transcript.has_real_replies and transcript.failure and not transcript.comparison.checked:
            # Real training may work all the same, and stand-ins still show what is to be refused.
            lost["unchecked"] = f"the ServerApp is unchecked: in a dry run, {transcript.failure}"
            self._whole = None
            transcript = self._rehearse(replace(setting, is_simulated=False))
        self._transcript = transcript
        for by_peer in (peers for own in transcript.rounds for peers in own.instructions.values()):
            for instruction in by_peer.values():
                instruction.change_texts(self.surroundings.mirror.as_real)
        server = server_side(transcript, setting)
        lost = dict(server.lost) | lost
        as_real = self.surroundings.mirror.as_real
        server = replace(server, lost={kind: as_real(text) for kind, text in lost.items()})
        if not any(own.instructions[EVALUATE] for own in transcript.rounds):
            has_numbers = setting.is_simulated and self.central(1, server.initial, is_last=True)
            server = replace(
                server,
                has_central_headline=bool(has_numbers),
                has_stub=self._has_stub(server, setting.here[0]),
            )
        whole = self.whole()
        uses_torch, folder = "torch" in sys.modules, self.surroundings.folder
        return Shown(server, whole.client.generators, whole.script, uses_torch, folder)

    def _rehearse(self, setting: Setting) -> Transcript:
        whole = self.whole()
        clients = self.clients(setting.here)
        with self.as_server() as context:
            transcript = rehearse(whole.server.app, context, clients, setting, self._on_round)
        has_surprised = transcript.has_own_code or transcript.failure is not None
        if setting.is_simulated and has_surprised and not transcript.has_real_replies:
            raise NeedsRealRepliesError("the app's own code has shown only after Flower's")
        return transcript

    def _rehearse_without_data(self, setting: Setting, error: UserError) -> Transcript:
        """Try again after an `error` before the first round, and raise that if it does not help."""
        assert error.__cause__ is not None
        if not setting.is_simulated:
            pass_over_failure(error.__cause__, self.surroundings.mirror.root)
            if isinstance(error.__cause__, OSError):
                error.hint = (
                    "a device runs the ServerApp once for its first weights and configs, so give "
                    "it what these need; load all other data of the server within evaluate_fn"
                )
        self._whole = None
        try:
            return self._rehearse(replace(setting, has_plain_server=True))
        except NeedsServerError:
            raise
        except UserError:
            raise error from error.__cause__

    def _on_round(self, transcript: Transcript) -> None:
        t = len(transcript.rounds)
        if t == 1:  # it may have made files for its clients, and no reply is in them yet
            set_aside(self.surroundings)
        if time.monotonic() > self._told_at + _NOTICE_SECONDS:
            self._told_at = time.monotonic()
            replies = ", which is checked on real replies" if transcript.has_real_replies else ""
            self.surroundings.tell(f"round {t} in the dry run of the app's ServerApp{replies}")

    def _has_stub(self, server: ServerSide, node: Node) -> bool:
        """Tell whether the ClientApp's evaluation fails, or gives all models the same numbers."""
        rng = np.random.default_rng(0)

        def answer_to(kind: str, spread: float, state: bytes) -> Answer:
            arrays = {
                name: (array + spread * rng.random(array.shape)).astype(array.dtype)
                for name, array in server.initial.items()
            }
            message = server.instructions.of(kind, node.index, 1).message(arrays, node.index, 1)
            return self.answer(Call(node, message, state, 1, self.seed, {}))

        def is_constant(state: bytes) -> bool:
            contents = (answer_to(EVALUATE, spread, state)[0] for spread in (0, 0.1, 1))
            first = metrics_in(next(contents), server.weight_key)
            return all(metrics_in(other, server.weight_key) == first for other in contents)

        try:
            return is_constant(b"")
        except NotImplementedByAppError:
            return True
        except UserError:  # it may need what a training leaves in context.state
            _, state = answer_to(TRAIN, 0, b"")
        try:
            return is_constant(state)
        except UserError:
            return True

    def answer(self, call: Call, threads: int = 1) -> Answer:
        """Return the ClientApp's answer, for which torch may use so many `threads`."""
        if self._client is None:
            self._client = import_client(self._app, self._first_seed)
        with on_import("torch", lambda torch: torch.set_num_threads(threads)):
            return call._replace(node=self._node_here(call.node)).answered_by(self._client)

    def find_central(self, setting: Setting) -> None:
        """Run the ServerApp for its central evaluation, if another process has had the dry run."""
        if self._transcript is None:
            self._transcript = self._rehearse(replace(setting, is_simulated=False))

    def central(self, t: int, arrays: LocalState, is_last: bool) -> dict[str, float]:
        """Return the numbers of the central evaluation of round t; none if it fails or is missing.

        Where that round `is_last`, it is told the app's last round, or else an earlier one in which
        it answers.
        """
        if self._transcript is None or (central := self._transcript.central_in(t)) is None:
            return {}
        rounds = [central.t]
        if is_last:
            rounds = [*range(central.last, max(0, central.last - _LONGEST_GAP), -1), 0]
        try:
            with (
                seeded(integer_seed(self.seed, Purpose.LOSS_SAMPLES, t=rounds[0])),
                app_errors("the app's central evaluation has failed"),
            ):
                told = central.evaluate(rounds[0], arrays)
                with redirect_stdout(io.StringIO()):
                    for earlier in rounds[1:]:
                        told = told or central.evaluate(earlier, arrays)
        except UserError as error:
            warn_once(f"{error.message}; the run goes on without its scores")
            return {}
        return kept_metrics(numbers_in(told)) if isinstance(told, Mapping) else {}
