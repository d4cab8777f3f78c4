"""Predictions over HTTP, as JSON, by the standard library's server."""

from __future__ import annotations

import json
import logging
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import numpy as np

from peer.base.logs import collected_warnings, warn_once
from peer.errors import StateError, UserError
from peer.export.estimator import class_labels, site_columns
from peer.export.model import LearnedModel
from peer.network.wire.address import HostPort, is_loopback, parse_address
from peer.storage.made_alone import MADE_ALONE

log = logging.getLogger(__name__)

MOST_BYTES = 1 << 20
"""The size of a request's body at most."""
_HOW = 'send {"COLUMN": VALUE, ...}, or a list of such'


def answers(model: LearnedModel, asked: Any) -> list[dict[str, Any]]:
    """Return an answer to the row, or to each of the rows, in a request. Raises UserError."""
    card, rows = model.card, asked if isinstance(asked, list) else [asked]
    if not rows or (card.columns and not all(isinstance(row, dict) and row for row in rows)):
        raise UserError("the request has no rows", _HOW)
    if card.columns and any(isinstance(cell, list | dict) for row in rows for cell in row.values()):
        raise UserError("a value of the request is a list or an object", _HOW)
    if card.columns or (card.base is not None and card.base.reads == "text"):
        inputs = model.inputs(rows)
    else:
        try:  # a model of images would take a text for a path on this machine
            numbers = np.array(rows) + 0
        except (TypeError, ValueError):
            raise UserError("the model takes arrays of numbers", "send a list of them") from None
        inputs = model.inputs(numbers)
    found = {"prediction": (predicted := model.classes_of(inputs)).tolist()}
    if card.task == "classification":
        labels, scores = class_labels(card), model.scores_of(inputs).tolist()
        found["prediction"] = labels[predicted].tolist()
        names = model.labels(np.arange(len(labels)))
        found["probabilities"] = [dict(zip(names, own, strict=True)) for own in scores]
    with suppress(UserError):  # not every model has intervals
        found["lower"], found["upper"] = model.around(predicted).T.tolist()
    return [dict(zip(found, own, strict=True)) for own in zip(*found.values(), strict=True)]


class ModelServer(ThreadingHTTPServer):
    """Answers by one `model` at HOST:PORT. Raises UserError where it cannot listen.

    If the model was made alone, `successor` is asked at each request, until it returns the
    federation's first model.
    """

    def __init__(
        self,
        model: LearnedModel,
        address: str,
        successor: Callable[[], LearnedModel | None] = lambda: None,
    ) -> None:
        self._successor = successor
        host, port = parse_address(address, listening=True)
        self.model, self.lock, self.is_local = model, threading.Lock(), _is_local(host)
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            super().__init__((host, port), _Handler)
        except OSError as error:
            raise UserError(
                f"cannot listen at {address}: {error.strerror}",
                "give --listen an address of this machine with a free port",
            ) from None
        self.url = f"http://{HostPort(host, self.server_port)}"

    def model_in_use(self) -> LearnedModel:
        """Return the model for the next answer."""
        if self.model.is_made_alone:
            # A state that cannot be read just now must not cost an answer.
            with self.lock, suppress(UserError, StateError):
                self.model = self._successor() or self.model
        return self.model


def _is_local(host: str) -> bool:
    return host.lower() == "localhost" or is_loopback(host)


class _Handler(BaseHTTPRequestHandler):
    server: ModelServer
    timeout = 30

    def do_GET(self) -> None:
        try:
            status, content = self._answer()
        except UserError as error:
            status, content = 400, _refusal(error.message, error.hint)
        body = json.dumps(content).encode() + b"\n"
        with suppress(OSError):  # the client has gone
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
            self.connection.shutdown(socket.SHUT_WR)
            # Closing before a refused body is read would lose the answer, too.
            for _ in range(64 * (status != 200)):
                self.rfile.read(MOST_BYTES)

    do_POST = do_GET  # noqa: N815 - http.server's own name

    def _answer(self) -> tuple[int, Any]:
        model, size = self.server.model_in_use(), self.headers.get("Content-Length", "")
        host = self.headers.get("Host", "localhost")
        # A page in a browser could reach this machine under a name of its own (DNS rebinding).
        if self.server.is_local and not _is_local(parse_address(host, default_port=80).host):
            return 421, _refusal("this model answers its own machine only", "call it localhost")
        if (self.command, self.path) == ("GET", "/"):
            columns = [*dict.fromkeys(site_columns(model.card))]
            return 200, {"task": model.card.task, "columns": columns, "round": model.checkpoint.t}
        if (self.command, self.path) != ("POST", "/predict"):
            return 404, _refusal("there is no such route", "there are GET / and POST /predict")
        if not size.isdecimal():
            return 411, _refusal("the request does not say its size", "send Content-Length")
        if float(size) > MOST_BYTES:
            return 413, _refusal(f"the request has over {MOST_BYTES:,} bytes", "send fewer rows")
        try:
            asked = json.loads(self.rfile.read(int(size)))
        except (ValueError, RecursionError) as error:
            raise UserError(f"the request is no JSON: {error}", _HOW) from None
        # The networks of a blend share one module.
        with self.server.lock, collected_warnings() as notes:
            warn_once.cache_clear()  # each caller must hear what is odd in its own rows
            found = {"predictions": answers(model, asked)}
        if model.is_made_alone:
            notes.append(MADE_ALONE)
        return 200, found | ({"warnings": notes} if notes else {})

    def log_message(self, format: str, *args: Any) -> None:
        log.debug(format, *args)


def _refusal(message: str, hint: str) -> dict[str, str]:
    return {"error": message, "hint": hint}
