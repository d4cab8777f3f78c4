"""The two ways to call an app: for real in this process, or in the process of its dry run."""

from __future__ import annotations

import copy
import sys
from pathlib import Path
from typing import Any

import numpy as np
import xxhash
from flwr.clientapp import ClientApp

from peer.base.dry.new_files import make_real
from peer.base.dry.process import DryProcess
from peer.errors import UserError
from peer.learning.flower.client import Answer, Call
from peer.learning.flower.clients import kind_of
from peer.learning.flower.dry_app import DryApp
from peer.learning.flower.instructions import TRAIN
from peer.learning.flower.rehearsal.transcript import Setting
from peer.learning.learner import LocalState


class Callers:
    """Calls an app for the peers of a process. Without a real `client`, every call is dry.

    `prepared` is the folder of the process that has run the ServerApp in the `setting`.
    """

    def __init__(
        self,
        process: DryProcess[DryApp],
        client: ClientApp | None,
        setting: Setting,
        prepared: Path,
    ) -> None:
        self._setting = setting
        self._prepared = prepared
        self._process = process
        self._client = client
        self._may_lack_files = True
        self._real_training: Call | None = None
        self._last_central: tuple[tuple[Any, ...], dict[str, float]] = (), {}

    def answer(self, call: Call, *, is_real: bool) -> Answer:
        """Return the ClientApp's answer. Only a call that `is_real` can touch the app's files.

        Raises UserError.
        """
        if self._client is None or not is_real:
            return self._dry_answer(call)
        if kind_of(call.message) == TRAIN and self._real_training is None:
            self._real_training = copy.deepcopy(call)
        try:
            return call.answered_by(self._client)
        except UserError as error:
            # Only a failure shows that the ClientApp needs what the ServerApp has made for it.
            if not (self._may_lack_files and error.__cause__ and make_real(self._prepared)):
                raise
            self._may_lack_files = False
            return call.answered_by(self._client)
        finally:
            self._process.note_changes()

    def _dry_answer(self, call: Call) -> Answer:
        torch = sys.modules.get("torch")
        threads = torch.get_num_threads() if torch else 1
        try:
            return self._process.call(DryApp.answer, call, threads)
        except UserError:
            training, self._real_training = self._real_training, None
            if training is None or kind_of(call.message) == TRAIN:
                raise
        # An evaluation may need what a training leaves in the variables of its process.
        self._process.call(DryApp.answer, training, threads)
        return self._process.call(DryApp.answer, call, threads)

    def central(self, t: int, arrays: LocalState, *, is_last: bool) -> dict[str, float]:
        """Return the numbers of the central evaluation of round t. That of the last may print."""
        contiguous = map(np.ascontiguousarray, arrays.values())
        key = t, is_last, *(xxhash.xxh3_128_digest(array.data) for array in contiguous)
        if key != self._last_central[0]:  # the peers of a coordinator all have the same model
            self._process.call(DryApp.find_central, self._setting)
            numbers = self._process.call(DryApp.central, t, arrays, is_last, may_print=is_last)
            self._last_central = key, numbers
        return dict(self._last_central[1])
