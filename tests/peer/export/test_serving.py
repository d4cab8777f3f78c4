"""`peer serve` as ordinary clients and proxies use it."""

import json
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse

import pytest

from panmesh import load_model
from peer.errors import UserError
from peer.export.serving.json_server import MOST_BYTES
from peer.export.serving.routes import ModelServer
from peer.plan import Plan
from tests.peer.export.asking import ask, served
from tests.peer.export.kinds import table
from tests.support.trained import trained

ROW = {"weight": 80, "ward": "east", "pulse": 70, "smoker": "no", "age": 65}
BODY = json.dumps(ROW).encode()


@pytest.fixture(scope="module")
def port(source):
    with served(source("sums-classes"), hosts=["Model.Clinic.example"]) as found:
        yield found


def exchange(connection, *request, **options):
    connection.request(*request, **options)
    answer = connection.getresponse()
    return answer, answer.read()


def answer_on(connection):
    with closing(HTTPResponse(connection)) as answer:
        answer.begin()
        return answer.status, json.load(answer)


def head(size, *lines):
    first = ["POST /predict HTTP/1.1", "Host: localhost", f"Content-Length: {size}"]
    return "\r\n".join([*first, *lines, "", ""]).encode()


def test_many_callers_are_all_answered_and_each_hears_its_own_notes(port):
    rows = [ROW | {"ward": f"ward-{at % 8}"} if at % 2 else ROW for at in range(128)]
    expected = [ask(port, row) for row in rows[:8]]
    assert "warnings" not in expected[0][1]
    (note,) = expected[3][1]["warnings"]
    assert "ward-3" in note
    with ThreadPoolExecutor(64) as pool:
        assert [*pool.map(lambda row: ask(port, row), rows)] == expected * 16


def test_one_connection_takes_chunks_queries_head_and_options(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        described, content = exchange(connection, "GET", "/?verbose=1")
        answer, nothing = exchange(connection, "HEAD", "/")
        assert (described.status, answer.status, nothing) == (200, 200, b"")
        assert answer.getheader("Content-Length") == str(len(content))
        _, content = exchange(connection, "POST", "/predict?id=1", iter([BODY[:9], BODY[9:]]))
        assert json.loads(content) == ask(port, ROW)[1]
        answer, _ = exchange(connection, "OPTIONS", "/predict")
        assert (answer.status, answer.getheader("Allow")) == (204, "POST, OPTIONS")
    assert ask(port, ROW, "PUT /predict")[0] == 404


def test_a_client_that_expects_leave_to_send_gets_it(port):
    with socket.create_connection(("127.0.0.1", port), 20) as connection:
        connection.sendall(head(len(BODY), "Expect: 100-continue"))
        assert connection.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        connection.sendall(BODY)
        assert answer_on(connection) == ask(port, ROW)


def test_the_limit_holds_with_and_without_chunks(port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
        for size, status in ((MOST_BYTES, 200), (MOST_BYTES + 1, 413)):
            for body in (BODY.ljust(size), iter([BODY.ljust(size)])):
                answer, content = exchange(connection, "POST", "/predict", body)
                assert answer.status == status
                assert ("hint" in json.loads(content)) == (status == 413)


@pytest.mark.parametrize(("size", "status"), [(2**40, 413), ("many", 400)])
def test_what_waitress_refuses_is_json_too(size, status, port):
    with socket.create_connection(("127.0.0.1", port), 20) as connection:
        connection.sendall(head(size))
        found, content = answer_on(connection)
    assert (found, [*content]) == (status, ["error", "hint"])


def test_a_failure_is_json_and_tells_nothing(port, monkeypatch):
    monkeypatch.setattr("peer.export.serving.routes.answers", lambda *_: 1 / 0)
    assert ask(port, ROW) == (500, {"error": "the server has failed", "hint": "its log says why"})


def test_a_proxy_may_pass_on_an_allowed_name(port, source):
    for host in ("model.clinic.example", "MODEL.clinic.example:8443", "localhost", "[::1]:80"):
        assert ask(port, ROW, Host=host)[0] == 200
    status, content = ask(port, ROW, Host="other.example", **{"X-Forwarded-Host": "localhost"})
    assert status == 421
    assert "--allow-host" in content["hint"]
    with pytest.raises(UserError, match="is no name of a host"):
        ModelServer(load_model(source("local-numbers")), "127.0.0.1:0", hosts=["https://a.example"])


def test_ipv6(source):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    with (
        served(source("local-numbers"), "[::1]:0") as port,
        closing(HTTPConnection("::1", port, timeout=20)) as connection,
    ):
        assert exchange(connection, "POST", "/predict", BODY)[0].status == 200


def test_a_conversion_is_named_at_the_start_and_in_the_description_only(tmp_path, caplog):
    table(0, 60).rename(columns={"weight": "pounds"}).to_csv(own := tmp_path / "a.csv", index=False)
    plan = Plan(n=2, rounds=1, data="own", table={"label": "y"}, task={"kind": "regression"})
    model = trained(plan, f"{own}#rename=pounds:weight&convert=weight:0.45|y:2")[0]
    model.export(file := tmp_path / "model.safetensors", "safetensors")
    row = {"pounds" if name == "weight" else name: cell for name, cell in ROW.items()}
    caplog.clear()
    with served(file) as port:
        assert "convert=weight:0.45" in caplog.text
        assert "convert=y:2" in caplog.text
        assert ask(port, row) == (200, {"predictions": [{"prediction": model.predict(row)[0]}]})
        assert len(caplog.records) == 2
        assert "not applied" in ask(port, ROW | {"weight": 36})[1]["warnings"][0]
        assert ask(port, "", "GET /")[1] == {
            "task": "regression",
            "round": 1,
            "columns": ["age", "pulse", "smoker", "ward", "pounds"],
            "kinds": {
                "age": "number",
                "pulse": "number",
                "smoker": "yes-no",
                "ward": "category",
                "pounds": "number",
            },
            "categories": {"ward": ["east", "north", "west"]},
            "conversions": ["convert=weight:0.45", "convert=y:2"],
            "threshold": None,
        }


@pytest.mark.ci
def test_the_command_answers_the_request_that_is_under_way_at_sigterm(source):
    command = [sys.executable, "-m", "peer", "serve", "--state", str(source("fedavg-classes"))]
    command += ["--listen", "127.0.0.1:0", "--allow-host", "a.example", "--threshold", "0.25"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            port = int(re.search(r":(\d+)/", process.stdout.readline())[1])
            assert "'top' where its probability is at least 0.25" in process.stdout.readline()
            assert ask(port, "", "GET /", Host="a.example")[1]["threshold"] == 0.25
            expected = ask(port, ROW)
            with socket.create_connection(("127.0.0.1", port), 20) as connection:
                connection.sendall(head(len(BODY), "Expect: 100-continue"))
                connection.recv(100)
                process.terminate()
                connection.sendall(BODY)
                assert answer_on(connection) == expected
            assert process.wait(60) == 0
        finally:
            process.kill()
