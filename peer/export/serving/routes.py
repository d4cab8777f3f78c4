"""Predictions over HTTP, as JSON: the routes, and what they answer."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any
from wsgiref.types import WSGIEnvironment

import numpy as np

from peer.base.logs import collected_warnings, warn_once
from peer.errors import UserError
from peer.export.answers.as_given import HOW_TO_SEND, outputs_for_json
from peer.export.answers.printing import class_labels
from peer.export.inputs.kind import HOW_TO_ASK, kind_of
from peer.export.learned import OpaqueModel
from peer.export.model import LearnedModel
from peer.export.serving.json_server import MOST_BYTES, TOO_LARGE, JsonServer, Reply, refusal
from peer.network.wire.address import is_loopback, parse_address
from peer.storage.made_alone import MADE_ALONE

_METHODS = {"/": ("GET", "HEAD", "OPTIONS"), "/predict": ("POST", "OPTIONS")}


def answers(model: LearnedModel, asked: Any) -> list[dict[str, Any]]:
    """Return an answer to the row, or to each of the rows, in a request. Raises UserError."""
    card, rows = model.card, asked if isinstance(asked, list) else [asked]
    if not rows:
        raise UserError("the request has no rows", HOW_TO_ASK)
    inputs = kind_of(card).of_request(rows, model.inputs)
    found = {"prediction": (predicted := model.classes_of(inputs)).tolist()}
    if card.task == "classification" and not card.is_tallied:
        labels, scores = class_labels(card), model.scores_of(inputs).tolist()
        found["prediction"] = labels[predicted].tolist()
        names = model.labels(np.arange(len(labels)))
        found["probabilities"] = [dict(zip(names, own, strict=True)) for own in scores]
    with suppress(UserError):  # not every model has intervals
        found["lower"], found["upper"] = model.around(predicted, inputs=inputs).T.tolist()
    return [dict(zip(found, own, strict=True)) for own in zip(*found.values(), strict=True)]


def description(model: LearnedModel) -> dict[str, Any]:
    """Return what a caller must know of a model."""
    card = model.card
    if card.is_opaque:
        return {"task": "custom", "round": model.checkpoint.t, "inputs": HOW_TO_SEND}
    of_inputs = kind_of(card).description()
    found = {
        "task": card.task,
        "columns": of_inputs.pop("columns"),
        "round": model.checkpoint.t,
        **of_inputs,
        "threshold": card.threshold,
    }
    if card.task == "classification" and not card.is_tallied:
        found["classes"] = class_labels(card).tolist()
    return found


class ModelServer(JsonServer):
    """Answers by one `model` at HOST:PORT.

    `successor` is asked at each request, and may return a model to answer by from then on. `hosts`
    are the names that requests may give to the server beside those of loopback. Without any, a
    server that is open to the network takes every name.

    Raises UserError where it cannot listen, and for a host that is no name.
    """

    def __init__(
        self,
        model: LearnedModel,
        address: str,
        successor: Callable[[], LearnedModel | None] = lambda: None,
        hosts: Iterable[str] = (),
    ) -> None:
        self.model = model
        self._successor = successor
        self._succession = threading.Lock()
        self._hosts = frozenset(map(_allowed_host, hosts))
        listen = parse_address(address, listening=True)
        self.is_local = is_loopback(listen.host.lower())
        super().__init__(listen, self._answer)
        _introduce(model)

    def model_in_use(self) -> LearnedModel:
        """Return the model for the next answer."""
        with self._succession:
            if (model := self._successor() or self.model) is not self.model:
                self.model = model
                _introduce(model)
            return self.model

    def _answer(self, request: WSGIEnvironment) -> Reply:
        """Raises UserError."""
        # A page in a browser could reach this machine under a name of its own (DNS rebinding).
        if self.is_local or self._hosts:
            host = _host_of(request.get("HTTP_HOST", "localhost"))
            if not is_loopback(host) and host not in self._hosts:
                return refusal(
                    421,
                    f"this model does not answer to the name {host}",
                    "call it localhost, or start peer serve with --allow-host for that name",
                )
        method = request["REQUEST_METHOD"]
        path = request["PATH_INFO"]
        if method not in _METHODS.get(path, ()):
            return refusal(404, "there is no such route", "there are GET / and POST /predict")
        if method == "OPTIONS":
            return Reply(204, None, (("Allow", ", ".join(_METHODS[path])),))
        with collected_warnings():  # what a new model says of itself is for the log alone
            model = self.model_in_use()
        if path == "/":
            return Reply(200, description(model))
        body = request["wsgi.input"].read(MOST_BYTES + 1)
        return TOO_LARGE if len(body) > MOST_BYTES else Reply(200, _predictions(model, body))


def _predictions(model: LearnedModel, body: bytes) -> dict[str, Any]:
    """Return the answers to a request's body, with the notes on its rows. Raises UserError."""
    try:
        asked = json.loads(body)
    except (ValueError, RecursionError) as error:
        hint = HOW_TO_SEND if model.card.is_opaque else HOW_TO_ASK
        raise UserError(f"the request is no JSON: {error}", hint) from None
    with collected_warnings() as notes:
        if isinstance(model, OpaqueModel):
            found = {"outputs": outputs_for_json(model.call, asked)}
        else:
            found = {"predictions": answers(model, asked)}
    standing = kind_of(model.card).standing_notes()
    warnings = [note for note in notes if note not in standing]
    if model.is_made_alone:
        warnings.append(MADE_ALONE)
    return found | ({"warnings": warnings} if warnings else {})


def _introduce(model: LearnedModel) -> None:
    for note in kind_of(model.card).standing_notes():
        warn_once(note)


def _host_of(text: str) -> str:
    """Return the name in HOST or HOST:PORT. Raises UserError."""
    return parse_address(text, default_port=80).host.lower().removesuffix(".")


def _allowed_host(text: str) -> str:
    try:
        return _host_of(text)
    except UserError:
        raise UserError(
            f"--allow-host {text!r} is no name of a host",
            "give the name in the callers' URL, such as model.clinic.example",
        ) from None
