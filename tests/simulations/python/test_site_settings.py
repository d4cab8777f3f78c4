"""A dict of methods compares settings, and validation samples choose among them."""

import json

import pytest
from typer.testing import CliRunner

from panmesh import simulate_sites
from peer.errors import UserError
from simulations.cli.main import app as simulate
from tests.simulations.python.samples import Net, houses
from tests.simulations.python.test_learning_curves import CODES, sites

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")]

SETTINGS = {
    "Too slow / too short": {"method": "fedavg", "rounds": 1},
    "longer": {"method": "fedavg", "rounds": 6},
}


def scores(result, line):
    return [{**row, "method": ""} for row in result.scores if row["method"] == line]


@pytest.mark.parametrize("code", CODES)
def test_the_test_labels_do_not_change_the_recommendation(code):
    plan = {} if "train" in CODES[code] else {"training.lr": 0.003}
    true, turned = (
        simulate_sites(
            sites(turns_tests=turns),
            model=Net,
            methods=SETTINGS,
            plan=plan,
            rounds=2,
            **CODES[code],
        )
        for turns in (False, True)
    )
    assert true.recommended == turned.recommended == "longer"
    assert true.curves == turned.curves
    means = {name: sum(row["accuracy"] for row in scores(turned, name)) for name in SETTINGS}
    assert max(means, key=means.get) != "longer"
    assert "longer is fedavg with rounds = 6" in repr(true)


@pytest.mark.parametrize("code", ["module", "both"])
def test_a_line_is_what_its_keys_give_as_the_plan(code, tmp_path):
    keys = {"rounds": 3} | ({"training.lr": 0.004} if code == "module" else {})
    given = {"model": Net, **CODES[code]}
    methods = {"Mine!": {"method": "auto", **keys}, "auto": None}
    together = simulate_sites(sites(), methods=methods, rounds=2, out=tmp_path, **given)
    held = {"training.hold_out": True}
    mine = simulate_sites(sites(), methods="auto", plan=held | keys, **given)
    usual = simulate_sites(sites(), methods="auto", plan=held, rounds=2, **given)
    assert scores(together, "Mine!") == scores(mine, "auto")
    assert scores(together, "auto") == scores(usual, "auto")
    assert together.verdicts == mine.verdicts
    assert scores(together, "local") == scores(mine, "local")
    assert together.plan == mine.plan and [*together.models_by_method] == [*methods, "local"]
    assert len([*tmp_path.glob("models/mine-*/*.safetensors")]) == 3


@pytest.mark.parametrize(
    ("methods", "message"),
    [
        ({}, "no methods"),
        ({"mine": {"training.lr": 0.1}}, "name the line's method"),
        ({"auto": {"seed": 1}}, "seed must be the same for all lines"),
        ({"auto": {"lora": {"rank": 2}}}, "lora.rank must be the same"),
        ({"auto": {"training.rate": 1}}, r"methods\['auto'\]: .*training.rate"),
        ({"best-alone": {"method": "auto"}}, "name of a baseline"),
        ({"local": {"method": "auto"}}, "name of a baseline"),
    ],
)
def test_a_wrong_line_is_refused_by_its_name(methods, message):
    with pytest.raises(UserError, match=message):
        simulate_sites(sites(), model=Net, methods=methods, rounds=1)


def test_without_validation_samples_no_test_score_chooses_among_methods():
    for methods in (["fedavg", "cfl"], ["cfl", "fedavg"]):
        result = simulate_sites(sites(), model=Net, methods=methods, rounds=2)
        assert result.recommended in (methods[0], None)


@pytest.mark.usefixtures("small_forests")
def test_the_command_takes_the_dict_as_a_file(tmp_path):
    houses().to_csv(tmp_path / "houses.csv", index=False)
    (tmp_path / "lines.toml").write_text(
        '[still]\nmethod = "fedavg"\ntraining.lr = 1e-9\n[fedavg]\nrounds = 5\n'
    )
    flags = ["--label=price", "--site=city", "--rounds=2", f"--methods={tmp_path}/lines.toml"]
    done = CliRunner().invoke(
        simulate, ["sites", str(tmp_path / "houses.csv"), *flags, f"--out={tmp_path}/out"]
    )
    assert "fedavg is recommended: its mean RMSE on validation samples" in done.stdout, done.output
    assert json.loads((tmp_path / "out" / "verdicts.json").read_text())["recommended"] == "fedavg"
