"""A table that has lost most of its rows, and the owner's word on it."""

import re

import pytest
from typer.testing import CliRunner

from bootstrap.tickets.directory import Addresses, FederationDirectory
from peer.cli.main import app
from peer.errors import UserError
from peer.storage.checkpoint import USABLE
from peer.storage.owner.known_table import KnownTable, ShrunkError, Size, check_size
from simulations.running.launcher import free_port
from tests.support.invited import Terminal, table_plan, write_site

FULL = Size(rows=100, labelled={"state": 90})


def test_half_of_the_rows_and_a_rare_new_label_are_no_loss():
    assert Size(rows=50, labelled={"state": 45}).loss_from(FULL) is None
    rare = Size(rows=100, labelled={"relapse": 10})
    assert rare.loss_from(FULL) is None
    emptied = Size(rows=100, labelled={"state": 44})
    assert emptied.loss_from(rare.at_least(FULL)) == "44 rows with a label in place of 90"


def test_a_code_confirms_only_the_loss_that_it_was_shown_for(tmp_path):
    def agree(*code):
        arguments = ["agree", *code, "--state", str(tmp_path)]
        return CliRunner().invoke(app, arguments, catch_exceptions=False).output

    def code_for(rows):
        with pytest.raises(ShrunkError):
            check_size("a.csv", Size(rows=rows), tmp_path, is_trial=False)
        return re.search(r"peer agree (\w+)", agree())[1]

    KnownTable(data="a.csv", size=FULL).keep(tmp_path)
    stale = code_for(40)
    present = code_for(10)
    with pytest.raises(UserError, match="nothing was agreed"):
        agree(stale)
    assert "10 rows in place of 100" in agree(present)
    check_size("a.csv", Size(rows=10), tmp_path, is_trial=False)
    assert "waits for no consent" in agree()


@pytest.mark.ci
def test_real_processes_learn_from_a_stump_only_after_peer_agree(tmp_path):
    plan = table_plan(until="open", pace=0.5, renew=2).to_toml()
    listen = Addresses(listen=f"127.0.0.1:{free_port()}")
    directory = FederationDirectory.found(tmp_path / "node", plan, listen)
    model = tmp_path / "a" / USABLE
    with Terminal(tmp_path) as terminal:
        terminal.start("node", "bootstrap", "--state", "node")
        for seed, name in enumerate("ab"):
            write_site(tmp_path / f"{name}.csv", seed)
            joining = "--bootstrap", directory.invite(name, 600).text(), "--data", f"{name}.csv"
            terminal.start(name, "peer", "--state", name, *joining)
        terminal.wait(model.exists)
        write_site(tmp_path / "a.csv", 0, first=20)
        terminal.wait(lambda: "20 rows in place of 80" in terminal.log("a"))
        terminal.stop("a")
        assert "training samples now" not in terminal.log("a")

        before = model.read_bytes()
        (tmp_path / "a.csv").unlink()
        terminal.start("again", "peer", "--state", "a")
        terminal.wait(lambda: "waiting for the table" in terminal.log("again"))
        write_site(tmp_path / "a.csv", 0, first=20)
        terminal.wait(lambda: "peer agree" in terminal.log("again"))
        assert model.read_bytes() == before
        code = re.search(r"peer agree (\w+)", terminal.log("again"))[1]
        terminal.run("peer", "agree", code, "--state", "a")
        terminal.wait(lambda: model.read_bytes() != before)
