"""The commands of a federation with tickets, as people type them."""

import json
import re
import signal
import time
from dataclasses import replace

import pytest

from bootstrap.tickets.directory import Addresses, FederationDirectory
from panmesh import load_model
from peer.network.security.ticket import Ticket
from peer.plan import Plan
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import UNSEEN, free_port
from tests.support.invited import Terminal, table_plan, write_site


@pytest.fixture
def terminal(tmp_path):
    with Terminal(tmp_path) as opened:
        yield opened


def serve(terminal, plan):
    listen = Addresses(listen=f"127.0.0.1:{free_port()}")
    directory = FederationDirectory.found(terminal.folder / "fed", plan.to_toml(), listen)
    terminal.start("node", "bootstrap", "--state", "fed")
    terminal.wait(lambda: "meets at" in terminal.log("node"))
    return directory


def errors(text):
    """Return the lines that are neither a hint nor the log of what goes well."""
    return [
        line for line in text.splitlines() if not line.startswith("hint: ") and " INFO " not in line
    ]


def reached(terminal, name):
    try:
        return json.loads((terminal.folder / name / "health.json").read_text())["status"][
            "finished"
        ]
    except FileNotFoundError:
        return 0


@pytest.mark.ci
def test_init_writes_what_the_flags_say_and_invite_prints_one_word(terminal):
    flags = [
        "--label",
        "price",
        "--task",
        "regression",
        "--rounds",
        "12",
        "--advertise",
        "a.example",
    ]
    terminal.run("bootstrap", "init", "houses", *flags)
    plan = Plan.load(terminal.folder / "houses" / "plan.toml")
    assert (plan.table.label, plan.task.kind, plan.last) == ("price", "regression", 12)
    (word,) = terminal.run("bootstrap", "invite", "north").stdout.split()
    assert [*map(str, Ticket.parse(word).addresses)] == ["a.example:7700"]
    assert "cancelled the ticket" in terminal.run("bootstrap", "revoke", "north").stdout


@pytest.mark.parametrize(
    ("flags", "cause"),
    [(["--pace", "soon"], "pace: write a number"), (["--start-from", "gone"], "there is no file")],
)
def test_a_wrong_flag_of_init_leaves_nothing_behind(terminal, flags, cause):
    (line,) = errors(terminal.run("bootstrap", "init", "fed", *flags, code=2).stderr)
    assert cause in line
    assert not [*terminal.folder.iterdir()]


def test_state_alone_founds_and_serves(terminal):
    terminal.start("node", "bootstrap", "--state", "fed", "--listen", f"127.0.0.1:{free_port()}")
    terminal.wait(lambda: "(auto, any number of peers) meets at" in terminal.log("node"))
    assert "is in use" in terminal.run("bootstrap", "--state", "fed", code=2).stderr
    assert terminal.stop("node") == 0


@pytest.mark.ci
def test_bad_tickets_and_a_revoked_device_are_each_refused_in_one_line(terminal):
    directory = serve(terminal, table_plan(until="open", pace=0.5))
    data = ["--data", write_site(terminal.folder / "site.csv", 0)]
    tickets = {name: directory.invite(name, 600) for name in ("north", "south", "west")}
    for name, ticket in tickets.items():
        terminal.start(name, "peer", "--bootstrap", ticket.text(), "--state", name, *data)
    terminal.wait(lambda: all(reached(terminal, name) for name in tickets))
    spare = directory.invite("spare", 600)
    refused = {
        "the ticket for north was used already": tickets["north"].text(),
        "the ticket for late has expired": directory.invite("late", 0).text(),
        "the ticket is damaged": spare.text()[:-1],
        "does not know this ticket": replace(spare, secret=bytes(16)).text(),
        "has another key": replace(spare, node="0" * 32).text(),
    }
    said = []
    for cause, text in refused.items():
        said.append(terminal.run("peer", "--bootstrap", text, "--state", "x", *data, code=2).stderr)
        (line,) = errors(said[-1])
        assert cause in line
    assert "refused a device at 127.0.0.1: used ticket (north)" in terminal.log("node")
    assert "only if three members remain" in terminal.run("bootstrap", "revoke", "west").stdout
    assert terminal.running.pop("west").wait(60) == 2
    last = "error: west was revoked: it is no longer a member of the federation"
    assert errors(terminal.log("west"))[-1] == last
    assert errors(terminal.run("peer", "--state", "west", *data, code=2).stderr) == [last]
    assert "revoked" in terminal.run("peer", "status", "--state", "west").stdout
    terminal.wait(lambda: "west is revoked" in terminal.log("north"))
    before = reached(terminal, "north")
    terminal.wait(lambda: reached(terminal, "north") > before + 3)
    assert terminal.stop("south") == 0
    assert "1 stopped" in terminal.run("peer", "status", "--state", "south", "--local").stdout
    assert terminal.stop("north") == 0
    stored = [own.read_bytes() for own in terminal.folder.rglob("*") if own.is_file()]
    everything = b"".join(stored) + "".join(said).encode()
    assert not [t for t in (*tickets.values(), spare) if t.text()[34:60].encode() in everything]


@pytest.mark.ci
def test_doctor_says_what_is_wrong_and_leaves_the_ticket_unused(terminal):
    directory = serve(terminal, table_plan())
    ticket, data = directory.invite("north", 600).text(), write_site(terminal.folder / "a.csv", 0)

    def findings(*flags, code):
        lines = terminal.run("peer", "doctor", *flags, code=code).stdout
        checks = lines.partition("\n\n")[0].splitlines()
        told = [line.split(maxsplit=2) for line in checks if not line.startswith(" ")]
        found = {}
        for level, check, text in told:  # notes on the data follow their first line
            found.setdefault(check.rstrip(":"), f"{level} {text}")
        return found

    found = findings("--bootstrap", ticket, "--data", data, code=0)
    assert [*found] == ["data", "keys", "version", "reachability", "disk"]
    assert re.match("warning .* classes; not checked yet: ", found.pop("data"))
    assert all(text.startswith("ok ") for text in found.values())
    assert "can dial this device" in found["reachability"]
    hidden = findings("--bootstrap", ticket, "--listen", f"{UNSEEN}:0", code=0)
    assert "relays carry its bytes" in hidden["reachability"]
    assert not (terminal.folder / "peer-state").exists()
    terminal.start("north", "peer", "--bootstrap", ticket, "--data", data)
    terminal.wait(lambda: "waiting for the start" in terminal.log("north"))
    (terminal.folder / "other.csv").write_text("x,y\n1,2\n3,4\n")
    found = findings("--data", "other.csv", code=1)
    assert found["keys"] == "ok this device is the member north"
    assert found["data"].startswith("failed")
    assert "state" in found["data"]
    assert "used already" in findings("--bootstrap", ticket, "--state", "x", code=1)["keys"]
    terminal.stop("node")
    assert "failed no bootstrap node answers" in findings(code=1)["reachability"]


@pytest.mark.release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("sleep", [25, 120])
def test_a_federation_lives_through_a_newcomer_new_rows_a_sleep_and_a_restart(terminal, sleep):
    folder, names = terminal.folder, ["north", "south", "west", "late"]
    flags = ["--label", "state", "--pace", "0.3s", "--listen", f"127.0.0.1:{free_port()}"]
    terminal.run("bootstrap", "init", "fed", *flags)
    terminal.start("node", "bootstrap", "--state", "fed")

    def join(name):
        ticket = terminal.run("bootstrap", "invite", name).stdout.strip()
        data = write_site(folder / f"{name}.csv", names.index(name), 200, first=100)
        terminal.start(name, "peer", "--bootstrap", ticket, "--data", data, "--state", name)

    for name in names[:3]:
        join(name)
    terminal.wait(lambda: reached(terminal, "north") > 50)
    terminal.running["west"].send_signal(signal.SIGSTOP)
    wakes = time.monotonic() + sleep
    join("late")
    write_site(folder / "south.csv", 1, 200)
    terminal.wait((folder / "late" / "usable.safetensors").exists)
    terminal.stop("node", signal.SIGKILL)
    starts = terminal.log("node").count("meets at")
    terminal.start("node", "bootstrap", "--state", "fed")
    terminal.wait(lambda: terminal.log("node").count("meets at") > starts)
    terminal.wait(lambda: time.monotonic() > wakes, 2 * sleep)
    terminal.running["west"].send_signal(signal.SIGCONT)
    front = reached(terminal, "north")
    terminal.wait(lambda: reached(terminal, "west") > front + 5)
    plan = folder / "fed" / "plan.toml"
    plan.write_text(plan.read_text().replace('method = "auto"', 'method = "kith"'))
    terminal.wait(lambda: "changes method, but learning has begun" in terminal.log("node"))
    assert "still serves the previous plan" in " ".join(
        terminal.run("bootstrap", "status").stdout.split()
    )
    last = reached(terminal, "north") + 40
    text = plan.read_text().replace('"kith"', '"auto"')
    plan.write_text(text.replace('rounds = "open"', f"rounds = {last}"))
    terminal.wait(lambda: all(terminal.running[name].poll() == 0 for name in names))
    rows = {name: read_metrics(folder / name) for name in names}
    assert [(own[-1].index, own[-1].t) for own in rows.values()] == [(i, last) for i in range(4)]
    assert all(load_model(folder / name).checkpoint.t == last for name in names)
    assert all(own[-1].verdict.federated > 0.7 for own in rows.values())
    assert "caught_up_with" in rows["late"][0].notes
    assert next(row.t for row in rows["late"] if row.verdict) >= 50
    assert rows["south"][-1].verdict.rows > 1.5 * rows["north"][-1].verdict.rows
    status = json.loads(terminal.run("bootstrap", "status", "--json").stdout)
    assert [own["state"] for own in status["peers"]] == ["finished"] * 4


def test_init_takes_ranges_from_an_example_and_invite_writes_a_private_file(terminal):
    (terminal.folder / "example.csv").write_text(
        "id,age,ward,state\np1,30,east,ill\np2,50,west,well\np3,70,south,well\np4,50,east,well\n"
    )
    flags = "--label", "state", "--omit", "id", "--epsilon", 4
    assert "--example FILE" in terminal.run("bootstrap", "init", "fed", *flags, code=2).stderr
    said = terminal.run("bootstrap", "init", "fed", *flags, "--example", "example.csv").stdout
    assert "find no clusters" in said
    plan = Plan.load(terminal.folder / "fed" / "plan.toml")
    assert (plan.share, plan.epsilon, plan.quorum) == ("sums", 4, 3)
    age, ward = plan.encoding.columns
    assert (age.centre, age.scale, ward.categories) == (50, 14, ("east", "south", "west"))
    assert plan.encoding.classes == ("ill", "well")
    said = terminal.run("bootstrap", "invite", "north", "--out", "north.ticket")
    assert "Send it as you would a password" in said.stderr
    ticket = terminal.folder / "north.ticket"
    assert Ticket.load(ticket).text() not in said.stdout
    assert not (ticket.stat().st_mode | (terminal.folder / "fed").stat().st_mode) & 0o077
    terminal.run("bootstrap", "invite", "south", "--out", "north.ticket", code=2)
