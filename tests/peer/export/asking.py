"""Asking a model by the command line and over HTTP."""

import csv
import io
import json
import shlex
import threading
from contextlib import contextmanager
from http.client import HTTPConnection

from typer.testing import CliRunner

from panmesh import load_model
from peer.cli.main import app
from peer.export.serving.routes import ModelServer


def peer(line):
    return CliRunner().invoke(app, shlex.split(line), catch_exceptions=False).stdout


def records(line):
    return list(csv.DictReader(io.StringIO(peer(line))))


@contextmanager
def served(state, address="127.0.0.1:0", **options):
    with ModelServer(load_model(state), address, **options) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


def ask(port, body, route="POST /predict", **headers):
    connection = HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request(
            *route.split(), body if isinstance(body, str) else json.dumps(body), headers
        )
        answer = connection.getresponse()
        return answer.status, json.load(answer)
    finally:
        connection.close()
