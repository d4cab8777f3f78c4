"""What pip is given of a folder's requirements, and which of them a build installs."""

import pytest

from bootstrap.cli import packages
from bootstrap.containers import mounts
from bootstrap.containers.requirements import Requirements
from peer.errors import UserError

PROJECT = '[project]\ndependencies = ["timm"]\noptional-dependencies.plots = ["seaborn"]\n'


def read(folder, files, **options):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return Requirements.of(folder, **options)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_file_is_read_as_people_save_it(tmp_path, encoding, end):
    lines = ["einops >= 0.8  # für Tensoren", "", "  a==1\\", "  --hash=sha256:00", "# via b"]
    (tmp_path / "requirements.txt").write_bytes(end.join(lines).encode(encoding))
    assert Requirements.of(tmp_path).lines == ["einops >= 0.8", "a==1 --hash=sha256:00"]


@pytest.mark.parametrize(
    ("line", "kept", "warnings"),
    [
        ("torch>=2", [], 0),
        ("Torch==2.1.0+cu121 --hash=sha256:00", [], 1),
        ("torch==2.1.0; sys_platform == 'win32'", [], 0),
        ("torchvision==0.16.0", ["torchvision"], 1),
        ("torchmetrics==1.0", ["torchmetrics==1.0"], 0),
        ("nvidia_cublas_cu12==12.1\ntriton==2.1\nnvidia-ml-py", ["nvidia-ml-py"], 0),
        ("--extra-index-url https://download.pytorch.org/whl/cu121", [], 0),
        ("--index-url=https://index.example", ["--index-url https://index.example"], 0),
        ("a @ https://index.example/a.whl", ["a @ https://index.example/a.whl"], 0),
        ("panmesh==0.7.0\n-e ../panmesh\n./panmesh-0.7.0-py3-none-any.whl", [], 0),
        ("-e .[plots]", ["timm", "seaborn"], 0),
        ("-r more/base.txt", ["einops"], 0),
    ],
)
def test_the_image_decides_torch_and_panmesh(tmp_path, line, kept, warnings):
    others = {"pyproject.toml": PROJECT, "more/base.txt": "einops\ntorch\n-r ../requirements.txt"}
    found = read(tmp_path, {"requirements.txt": line} | others)
    assert (found.lines, len(found.warnings), found.needs_folder) == (kept, warnings, False)


def test_an_app_adds_its_dependencies_and_the_flwr_that_panmesh_can_use(tmp_path):
    found = read(tmp_path, {"requirements.txt": "einops", "app/pyproject.toml": PROJECT}, app="app")
    assert found.lines == ["einops", "timm"]
    text = found.text({"dp"})
    assert all(f"\n{name}" in text for name in ("flwr<", "opacus<", "scipy>"))
    assert "nicegui" not in text
    assert Requirements.of(tmp_path, file="none").text({"dp"}) == ""
    assert Requirements.of(tmp_path, file="app/pyproject.toml").lines == ["timm"]


def test_dependencies_that_are_not_read_are_told(tmp_path):
    found = read(tmp_path, {"pyproject.toml": '[tool.poetry.dependencies]\ntimm = "^1"'})
    assert "not installed" in found.warnings[0]


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"requirements.txt": "pip install einops"}, "no requirement"),
        ({"requirements.txt": "-r absent.txt"}, "absent.txt"),
        ({"requirements.txt": "./absent"}, "is not there"),
        ({"pyproject.toml": '[project]\ndependencies = "timm"'}, "no list"),
        ({"pyproject.toml": "[project"}, "cannot read the dependencies"),
    ],
)
def test_a_bad_file_is_refused(tmp_path, files, message):
    with pytest.raises(UserError, match=message):
        read(tmp_path, files)


def chain(option, files, last="einops"):
    names = ["requirements.txt", *map(str, range(1, files))]
    return dict(zip(names, [*(f"{option} {name}" for name in names[1:]), last], strict=True))


def in_brackets(depth):
    return f"a; {'(' * depth}os_name != 'none'{')' * depth}"


FORMS = {
    "file": lambda line: {"requirements.txt": line},
    "editable": lambda line: {"requirements.txt": f"-e {line}"},
    "included": lambda line: chain("-r", 2, line),
    "constraints": lambda line: chain("-c", 3, line),
    "project": lambda line: {"pyproject.toml": f'project.dependencies = ["{line}"]'},
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("a" + " " * 20_000 + "==1", "over 10,000 characters"),
        (in_brackets(3000), "over 100 brackets"),
    ],
    ids=["blanks", "brackets"],
)
def test_every_form_of_a_requirement_has_the_same_limits(tmp_path, form, line, message):
    with pytest.raises(UserError, match=message) as caught:
        read(tmp_path, FORMS[form](line))
    assert len(caught.value.message) < 200
    assert caught.value.hint


CHAIN_OF_EXTRAS = '[project]\ndependencies = [".[0]"]\n' + "".join(
    f'optional-dependencies.{extra} = [".[{extra + 1}]"]\n' for extra in range(100)
)
BEYOND = {
    "included": (chain("-r", 101), "over 100 files"),
    "constraints": (chain("-c", 101), "over 100 files"),
    "extras": ({"pyproject.toml": CHAIN_OF_EXTRAS}, "over 100 files"),
    "lines": ({"requirements.txt": "-r a\n" * 6000, "a": "b\n" * 6000}, "exceed 10,000 lines"),
    "bytes": ({"requirements.txt": "-r a", "a": "#" * 4 * 2**20}, "exceed 4,194,304 bytes"),
    "line-break": (FORMS["project"](r"a\nb"), "no requirement"),
    "null": (FORMS["file"]("-r a\0"), "a NUL character"),
    "long-name": (FORMS["file"]("./" + "a" * 300), "is not there"),
    "comparison": (FORMS["file"]("a; os_name ~= 'posix'"), "no requirement"),
    "no-variable": (FORMS["file"]("a; 'os_name' == 'posix'"), "no requirement"),
}


@pytest.mark.parametrize("case", BEYOND)
def test_what_pip_could_not_read_is_refused_with_a_hint(tmp_path, case):
    files, message = BEYOND[case]
    with pytest.raises(UserError, match=message) as caught:
        read(tmp_path, files)
    assert caught.value.hint


def test_requirements_at_the_limits_are_read(tmp_path):
    line = in_brackets(100) + f" --hash=sha256:{'0' * 64}" * 500
    assert read(tmp_path, chain("-r", 100, line)).lines == [line]


def test_constraints_are_left_to_pip_and_may_be_requirements_too(tmp_path):
    files = {"a": "b==${VERSION}", "c": "d", "requirements.txt": "-c a\n-c ${FILE}\n-c c\n-r c"}
    constraints = [f'-c "{tmp_path / name}"' for name in ("a", "${FILE}", "c")]
    assert read(tmp_path, files).lines == [*constraints, "d"]


@pytest.mark.parametrize(
    ("folder", "line", "is_built"),
    [
        ("./mine", "", True),
        ("../mine", "", False),
        ("./mine", "./a.whl", False),
        ("./mine", "-i https://me:password@index.example", False),
    ],
)
def test_a_build_takes_only_what_it_sees_and_no_password(
    tmp_path, monkeypatch, capsys, *, folder, line, is_built
):
    monkeypatch.setattr(mounts, "CHECKOUT", tmp_path / "checkout")
    monkeypatch.setattr(mounts, "ENVIRONMENT", tmp_path)
    monkeypatch.setenv("FOLDER", folder)
    (tmp_path / "extras.txt").write_text("dp\n")
    read(mounts.CHECKOUT / folder, {"requirements.txt": f"einops\n{line}", "a.whl": ""})
    packages.list_for_build()
    listed, told = capsys.readouterr()
    assert listed.splitlines()[:1] == ["einops"] * is_built
    assert bool(told) != is_built
