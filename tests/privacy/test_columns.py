"""The owner's columns: what is omitted is gone, and a floor asks before any other use."""

import asyncio
import re
import shlex
from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from panmesh import PeerSettings, load_model
from peer.base.sources import Sources
from peer.cli.doctor import doctor
from peer.cli.main import app
from peer.data.loading.loading import read_data
from peer.errors import UserError
from peer.learning.from_samples import card_of
from peer.storage.remembered import Remembered
from tests.privacy.devices import learned, read, sent_by, serve_next, start
from tests.privacy.drawn import CLASSES, first_plan, patients
from tests.support.invited import federation
from tests.support.wiretap import Wiretap

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

SGD = {"privacy.noise": 3, "privacy.epsilon": 4, "until": None}


@pytest.fixture(autouse=True)
def _table(_in_a_folder_of_its_own):
    patients(0).to_csv("site.csv", index=False)


def peer(command):
    return CliRunner().invoke(app, shlex.split(command)[1:], catch_exceptions=False).output


def command_in(text):
    return re.findall(r"peer agree \w+ --state \S+", text)[-1]


@pytest.mark.parametrize("file", ["site.csv", "site.parquet", "site.xlsx"])
@pytest.mark.parametrize("role", ["label", "subject", "split_column", "split_by_time"])
def test_no_plan_gives_a_role_to_an_omitted_column(role, file):
    patients(0).to_parquet("site.parquet")
    patients(0).to_excel("site.xlsx", index=False)
    with pytest.raises(UserError, match="'name' is omitted, and used by the plan"):
        read(first_plan(2, **{f"table.{role}": "Name"}), f"{file}#omit=name")


@pytest.mark.parametrize("options", ["omit=ward", "omit=WARD&subject=ward"])
def test_no_encoding_brings_an_omitted_column_back(options):
    def plan(**keys):
        ward = {"name": "Ward", "kind": "category", "categories": ["medical"], **keys}
        return first_plan(3, **{"encoding.columns": [ward], "table.categorical": "ward"})

    with pytest.raises(UserError, match="'ward' is omitted"):
        read(plan(), f"site.csv#{options}")
    data = read(plan(optional=True), f"site.csv#{options}")[1]
    assert not np.concatenate([data.train_x, data.test_x]).any()


def test_the_two_lists_add_up():
    plan = first_plan(2, **{"table.omit": ["name", "not here"]})
    summary, _ = read(plan, "site.csv#omit=country")
    sent = {column.name for column in summary.columns}
    assert sent == {*patients(0)} - {"name", "country", "diagnosis"}


def test_a_stored_model_keeps_a_column_that_only_the_plan_omits(caplog):
    plan = first_plan(1, **{"table.omit": []})
    before = read_data("site.csv#omit=name", plan).dataset()
    card = card_of(plan, before, Sources())
    now = read_data("site.csv#omit=name", first_plan(1), card=card).dataset()
    assert np.array_equal(now.train_x, before.train_x)
    assert "the stored model reads nurse" in caplog.text


@pytest.mark.parametrize(
    "keys",
    [
        {"epsilon": 4, "method": "local"},
        {"epsilon": 4, "classes": 12},
        {"epsilon": 4, "data": "digits", "n": 3},
        SGD,
    ],
    ids=["local", "a count", "digits", "DP-SGD"],
)
def test_under_noise_no_class_is_named_by_the_rows(keys):
    patients(0)[["name", "age"]].to_csv("site.csv", index=False)
    with pytest.raises(UserError, match="classes must come from the plan"):
        read(first_plan(1, **keys, **{"table.label": "name"}), "site.csv")


def test_under_noise_arrays_and_texts_name_no_classes_either():
    plan, x = first_plan(1, **SGD), np.arange(60.0).reshape(30, 2)
    np.savez("names.npz", x=x, y=patients(0, 30).name.to_numpy(str))
    np.savez("numbers.npz", x=x, y=np.arange(30) % 3)
    Path("notes.txt").write_text("a canary sings in every line of these notes, all day long\n" * 20)
    assert read(plan, "numbers.npz")[1].classes == 3
    for data, floors in (
        ("names.npz", {}),
        ("text:notes.txt#window=2", {}),
        ("numbers.npz", {"epsilon": 4}),
    ):
        with pytest.raises(UserError, match=r"under noise the (classes|vocabulary) must"):
            read(plan, data, **floors)


@pytest.mark.parametrize(
    ("level", "keys", "asked"),
    [
        (2, {"table.label": "ward"}, "the label ward in place of diagnosis"),
        (2, {"table.omit": []}, "category names of nurse"),
        (2, {"table.keep": "ssn id"}, "category names of ssn id"),
        (2, {"table.categorical": "zip"}, "category names of zip"),
        (2, {"table.split_column": "part"}, "a split of the rows by part"),
        (3, {"table.subject": None}, "no subject in place of name"),
        (3, {"encoding.columns": [{"name": "zip"}]}, "the values of zip"),
        (3, {"epsilon": None, "encoding": {}}, "the cells of diagnosis as readable class names"),
    ],
)
def test_a_floor_asks_before_another_use_of_the_table(level, keys, asked):
    subject = {"table.subject": "name"}
    read(first_plan(level, **subject), "site.csv", share="sums")
    fewer = {"table.omit": ["nurse", "year"], "table.label": "Diagnosis", "seed": 1}
    read(first_plan(level, **subject, **fewer), "site.csv")
    plan = first_plan(level, **subject | keys)
    for _ in range(2):
        with pytest.raises(UserError, match=asked) as refusal:
            read(plan, "site.csv")
    assert asked in peer("peer agree --state state")
    assert asked in peer(command_in(refusal.value.hint))
    read(plan, "site.csv")


def test_a_column_of_nearly_the_same_name_is_another_column():
    table = patients(0)
    table.assign(Diagnosis=table.name, Name=table.name).to_csv("site.csv", index=False)
    spec = "site.csv#omit=NAME&subject=name"
    summary, _ = read(first_plan(2, **{"table.omit": "Diagnosis"}), spec, share="sums")
    assert "canary-name" not in summary.model_dump_json()
    with pytest.raises(UserError, match="the label Diagnosis in place of diagnosis"):
        read(first_plan(2, **{"table.label": "Diagnosis", "table.omit": "diagnosis"}), spec)


def test_the_plans_subject_stays_out_where_the_owner_names_another():
    summary, _ = read(first_plan(2, **{"table.subject": "name"}), "site.csv#subject=ssn id")
    assert "canary-name" not in summary.model_dump_json()


def test_a_floor_refuses_a_date_that_leaves_few_rows_for_the_sums():
    plan = first_plan(2, **{"table.split_by_time": "seen", "table.test_from": "2021-03-01"})
    with pytest.raises(UserError, match="under half of this site's rows"):
        read(plan, "site.csv", share="sums")


def test_omitting_a_column_withdraws_the_consent():
    read(first_plan(2), "site.csv", share="sums")
    read(first_plan(2), "site.csv#omit=ward")
    with pytest.raises(UserError, match="category names of ward"):
        read(first_plan(2), "site.csv")


def test_the_doctor_warns_of_names_unless_an_earlier_start_has_omitted_them(capsys):
    Path("plan.toml").write_text(first_plan(2, n=3, **{"table.omit": []}).to_toml())
    settings = PeerSettings(plan="plan.toml", data="site.csv#omit=zip", state=".")
    doctor(settings)
    assert "if they name people, add #omit=nurse" in capsys.readouterr().out
    Remembered(data="site.csv#omit=nurse|zip").keep(Path())
    doctor(settings)
    assert "canary-n" not in capsys.readouterr().out


def test_consent_is_for_one_request_only():
    read(first_plan(2), "site.csv", share="sums")
    hints = []
    for label in ("ward", "name"):
        with pytest.raises(UserError, match="has not agreed") as refusal:
            read(first_plan(2, **{"table.label": label}), "site.csv")
        hints.append(refusal.value.hint)
    with pytest.raises(UserError, match="nothing was agreed"):
        peer(command_in(hints[0]))


def test_a_floor_with_the_owners_subject_refuses_the_promise_for_one_row():
    with pytest.raises(UserError, match="not one subject"):
        read(first_plan(3, epsilon=None, **SGD), "site.csv#subject=name", epsilon=4)


def test_a_floor_refuses_a_plan_that_picks_one_persons_rows():
    sites = {"kind": "sites", "names": ["canary-name-3", "b", "c"]}
    plan = first_plan(2, n=3, partition=sites, class_names=CLASSES, **{"table.group": "name"})
    with pytest.raises(UserError, match="picks some of these rows"):
        read(plan, "site.csv", share="sums")


@pytest.mark.parametrize("level", [2, 3])
def test_the_doctor_shows_the_names_that_leave_and_who_is_trusted(level, capsys):
    Path("plan.toml").write_text(first_plan(level, n=3).to_toml())
    assert doctor(PeerSettings(plan="plan.toml", data="site.csv#omit=name", share="sums"))
    said = " ".join(capsys.readouterr().out.split())
    for words in ("of ward: canary-ward, medical, surgical", "of diagnosis: healthy, ill"):
        assert (words in said) == (level == 2) == ("no guarantee for one person" in said)
    assert "You must trust the operator" in said
    assert not re.search("canary-(name|nurse)|No row leaves", said)


async def operator_sees_waiting(count):
    flags = ["status", "--state", "node"]
    async with asyncio.timeout(60):
        while True:  # a device that is between two starts does not answer
            status = await asyncio.to_thread(CliRunner().invoke, bootstrap_app, flags)
            if status.output.count("waits for its owner") == count:
                break
    assert status.exit_code == 1


@pytest.mark.ci
async def test_a_device_waits_for_its_owner_and_keeps_predicting(tmp_path, monkeypatch, caplog):
    tap = Wiretap(monkeypatch)
    async with federation(tmp_path, first_plan(2)) as made:
        start(made, "abc", "#omit=name", share="sums")
        await learned(made, "abc")
        before = load_model("a").scores(patients(9))
        await made.stop("c")
        keys = {"table.label": "nurse", "table.omit": [], "task.infer": True}
        await serve_next(made, first_plan(2, **keys))
        start(made, "c", "#omit=name")  # one that was off waits, too
        await made.until(lambda: caplog.text.count("to agree, run") == 3)
        await serve_next(made, first_plan(2, **keys | {"task.infer": False}))
        await made.until(lambda: caplog.text.count("to agree, run") == 6)
        await operator_sees_waiting(3)
        assert np.array_equal(load_model("a").scores(patients(9)), before)
        assert not re.search(b"canary-nurse|is_quantity", sent_by(tap, "abc"))
        for name in "abc":
            peer(command_in(await asyncio.to_thread(peer, f"peer --state {name} status")))
        await learned(made, "abc", 3)
        assert load_model("a").card.labels == ("nurse",)

        await made.stop("a")  # the node now takes it for stopped, until it is in a round again
        start(made, "a", "#omit=name&subject=name")
        await made.until(lambda: "has not agreed to the subject name" in caplog.text)
        await operator_sees_waiting(1)
