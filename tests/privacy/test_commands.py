"""Whatever the operator types, an omitted column stays out unless its owner agrees."""

import asyncio
import random
import re
import shlex
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app
from bootstrap.tickets.changed_plan import edited
from bootstrap.tickets.directory import FederationDirectory
from panmesh import PeerSettings, Plan
from peer.cli.main import app as peer_app
from peer.cli.what_leaves import content_lines, promise_lines
from peer.errors import ConsentError, UserError
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.joined_plan import check_protection
from peer.storage.owner.protection import asks_for_less
from tests.privacy.devices import learned, read, sent_by
from tests.privacy.drawn import first_plan, patients, seeds
from tests.privacy.formats import FORMATS, given_as
from tests.privacy.test_columns import command_in, peer
from tests.privacy.test_handing_on import canaries_in, handed_on
from tests.support.invited import federation
from tests.support.wiretap import WHO, Wiretap

DOCS = Path(__file__).parents[2] / "docs"
SECRET = ("name", "nurse")
FIRST = ["--omit name,nurse", "--omit NAME --omit nurse", "--omit nurse --subject name"]
LEVELS = ["", "--share sums", "--epsilon 4 --example example.csv"]
FLAGS = [
    "--label weight --task regression", "--label ward --task classification", "--model mlp",
    "--label nurse --task classification", "--omit zip", "--omit Name,year", "--keep nurse",
]  # fmt: skip
EDITS = [{}, {}, {"table.omit": None}, {"table.subject": None}, {"table.omit": ["name"]}]
TABLES = [form for form in FORMATS if form != "frame and labels"]


def bootstrap(command):
    return CliRunner().invoke(app, shlex.split(command), catch_exceptions=False).output


def init(flags, folder="node"):
    made_up = patients(9).replace("canary", "example", regex=True)
    made_up.to_csv("example.csv", index=False)
    usual = "--label diagnosis --task classification --listen 127.0.0.1:7700"
    bootstrap(f"init {folder} {usual} {flags}")
    return FederationDirectory(Path(folder))


def used_by(plan):
    """Return the secret columns of which a device without a floor sends something."""
    summary, _ = read(plan, "site.csv")
    names = [column.name for column in (summary or plan.encoding).columns]
    return set(SECRET).intersection([*names, *plan.table.labels])


def invited(data="site.csv"):
    """Return the settings of a device that has a ticket."""
    if not (ticket := Path("state/ticket.txt")).exists():
        text = init("", "elsewhere/node").invite("site", 60).text()
        ticket.parent.mkdir()
        ticket.write_text(text)
    return PeerSettings(state="state", data=data, bootstrap=[ticket.read_text()])


@pytest.mark.parametrize("seed", seeds(12))
def test_no_change_lets_a_column_in_without_consent(seed, monkeypatch):
    rng = random.Random(seed)
    patients(seed).to_csv("site.csv", index=False)
    directory = init(f"{rng.choice(FIRST)} {rng.choice(LEVELS)}")
    file, settings = Path("node/plan.toml"), invited()
    served = directory.plan()
    monkeypatch.setattr(FederationDirectory, "served", lambda _: served)
    assert used_by(served) == set()
    check_protection(served, settings)
    named = set()
    for _ in range(3):
        file.write_text(edited(file.read_text(), rng.choice(EDITS)))
        flags = [*rng.sample(FLAGS, rng.randint(0, 2)), "--example example.csv" * served.has_noise]
        command = " ".join(["change", *flags])
        try:
            bootstrap(command)
            now = used_by(plan := directory.plan())
        except UserError:  # such as a label that is omitted
            file.write_text(served.to_toml())
            continue
        named |= set(re.findall(r"--(?:label|keep) (\w+)", command))
        assert now <= named, command
        try:
            check_protection(plan, settings)
        except ConsentError as question:
            assert all(name in question.message for name in now), command
        else:
            assert not now, command
        served = plan


def test_the_commands_of_the_guide_keep_any_omission():
    directory = init("--omit name,nurse")
    guide = (DOCS / "guides/changing.md").read_text()
    for command in re.findall(r"^\$ bootstrap (change[^#\n]*)", guide, re.M):
        bootstrap(command)
        assert {*SECRET} <= {*directory.plan().table.omit}, command


def test_omit_adds_to_the_list_and_only_keep_takes_from_it():
    directory = init(r"""--omit "name\, first,mother's name" """)
    bootstrap("change --omit zip")
    assert directory.plan().table.omit == ("name, first", "mother's name", "zip")
    bootstrap("""change --keep "Mother's name" """)
    assert directory.plan().table.omit == ("name, first", "zip")
    with pytest.raises(UserError, match="does not omit 'age'"):
        bootstrap("change --keep age")


def test_a_former_label_is_a_feature_only_by_the_hint():
    directory = init("")
    said = bootstrap("change --label weight --task regression")
    assert directory.plan().table.omit == ("diagnosis",)
    bootstrap("change " + re.search(r"again with (--keep .*)", said)[1])
    assert (directory.plan().table.label, directory.plan().table.omit) == ("weight", ())


@pytest.mark.parametrize("options", ["", "#omit=Nurse", "#keep=nurse"])
def test_a_state_that_has_only_its_plan_asks_unless_its_owner_has_decided(options):
    settings = invited(f"site.csv{options}")
    Path("state/plan.toml").write_text(first_plan(2).to_toml())
    with nullcontext() if options else pytest.raises(ConsentError, match="names of nurse"):
        check_protection(first_plan(2, **{"table.omit": []}), settings)
    assert asks_for_less(settings.state) != bool(options)


@pytest.mark.simulated
@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize(
    "seed", [pytest.param(s, marks=pytest.mark.release if s else pytest.mark.ci) for s in seeds(6)]
)
async def test_no_canary_leaves_after_a_new_label(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    tap = Wiretap(monkeypatch)
    level = LEVELS[(seed + 1) % 3]
    first = init(f"{rng.choice(FIRST)} {level} --min-peers 3", "first").plan()
    quick = {"rounds": 2, "until": "open", "training.steps": 2}
    async with federation(tmp_path, Plan.from_toml(edited(first.to_toml(), quick))) as made:
        for name, form in zip("abc", rng.sample(TABLES, 3), strict=True):
            table = patients(ord(name)).assign(private_heading="private-cell")
            data = given_as(form, table, f"private-file-{name}", "#omit=private_heading")
            WHO.set(name)
            made.peer(name, sources=data)
        WHO.set(None)
        await learned(made, "abc")
        await asyncio.sleep(30)  # the node hears of the rounds
        await made.stop("node")
        command = "change --state node --label weight --task regression"
        command += " --epsilon 8 --example example.csv" * first.has_noise
        bootstrap(command)
        plan = made.directory.plan()
        assert "diagnosis" in plan.table.omit
        made.directory.clear_for(plan)
        await made.serve()
        for name in "abc" * first.has_noise:
            await made.until(partial(asks_for_less, made.folder / name))
            peer(command_in(peer(f"peer agree --state {name}")))
        await learned(made, "abc", 2)
    assert canaries_in(sent_by(tap, "abc")) == set()
    for name in "abc":
        assert canaries_in(handed_on(name, ["safetensors"])) == set()


SILENT = {
    "inspect",
    "predict",
    "export",
    "serve",
    "audit",
    "agree",
    "health",
    "config",
    "cache",
    "rollback",
}
"""The commands of `peer` that ask no member anything."""


def test_the_manual_names_each_command_that_the_audit_omits():
    """Only the running peer writes the audit, so any other command that sends is an exception."""
    manual = (DOCS / "reference/security.md").read_text()
    exceptions = manual.partition("The audit omits")[2].partition("\n## ")[0]
    commands = {own.name or own.callback.__name__ for own in peer_app.registered_commands}
    assert commands - SILENT == set(re.findall(r"`peer (\w+)", exceptions))


def test_the_guide_quotes_what_the_doctor_says_of_a_module():
    bootstrap("init fleet --model custom --rounds 15 --listen 127.0.0.1:7700")
    plan = FederationDirectory(Path("fleet")).plan()
    said = " ".join([*content_lines(plan), *promise_lines(plan, Floors())])
    guide = (DOCS / "guides/what-leaves.md").read_text()
    quoted = guide.partition("```text\n")[2].partition("```")[0]
    assert "model:" in quoted
    for part in quoted.split("..."):
        assert " ".join(part.split()) in " ".join(said.split())
