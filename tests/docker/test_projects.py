"""A user's folder with its dependencies, under Compose and in an image of its own."""

import shutil

import pytest

from tests.examples.running import COMMANDS, EXAMPLES
from tests.support.compose import BUILD_SECONDS, RUN_SECONDS, documented, table, warnings_at_start
from tests.support.own_folder import LIGHTNING, write_folder

SECONDS = BUILD_SECONDS + RUN_SECONDS
BUILD = "docker build --network ${BUILD_NETWORK:-default} --tag panmesh-test"

pytestmark = [pytest.mark.release, pytest.mark.docker, pytest.mark.timeout(SECONDS + 120)]


def mean_of(output):
    return float(next(row for row in table(output) if row[0] == "mean")[1])


def run_example(project, name):
    flags = COMMANDS[name].removeprefix("docker compose")
    output = project.shell(documented("docs/guides/containers.md", flags), timeout=SECONDS)
    assert warnings_at_start(output) == []
    assert "that the image lacks" not in output
    return output


def printed(project, image, code):
    return project.shell(f'docker run --rm --network none --entrypoint python {image} -c "{code}"')


@pytest.mark.ci
def test_the_example_with_a_dependency(project):
    output = run_example(project, "a project in containers")
    assert "4 of 4 peers have finished 30 rounds" in output
    assert table(output)[0] == ["peer", "round", "kappa"]
    assert mean_of(output) > 0.65
    assert "Verdict of the federation: gain" in output


def test_the_flower_app(project):
    output = run_example(project, "the Flower app in containers")
    assert "8 of 8 peers have finished 20 rounds" in output
    assert mean_of(output) > 80


def test_an_app_makes_files_beside_its_code(project, tmp_path):
    folder = shutil.copytree(EXAMPLES / "flower", tmp_path / "my app")
    (folder / "outputs").mkdir()
    with (folder / "digits_app.py").open("a") as code:
        code.write("np.save('outputs/downloaded.npy', X)\n")
    project.environment |= {"FOLDER": str(folder), "PANMESH_FLOWER": "."}
    output = project.run("up --build --scale peer=3", timeout=SECONDS)
    assert "3 of 3 peers have finished 20 rounds" in output
    assert warnings_at_start(output) == []
    assert list((folder / "outputs").iterdir()) == []


def test_lightning_from_a_folder_outside_the_checkout(image, project, tmp_path):
    folder = write_folder(tmp_path / "mine", 2)
    pinned = "import numpy\nassert numpy.__version__ == '1.26.4'\n"
    (folder / "own_lit.py").write_text(pinned + LIGHTNING)
    (folder / "requirements.txt").write_text("lightning\ntorch==2.8.0\nnumpy==1.26.4\n")
    project.environment |= {
        "FOLDER": str(folder),
        "PANMESH_MODEL": "own_lit:Lit",
        "PANMESH_DATA": "own_lit:loaders({index})",
        "PANMESH_QUIET": "false",
    }
    output = project.run("up --scale peer=2", timeout=SECONDS)
    assert "2 of 2 peers have finished 30 rounds" in output
    assert "round 3/30" in output
    assert mean_of(output) < 0.3
    assert "the peers keep the image's torch" in output
    assert "nvidia" not in output
    assert "that the image lacks" in output
    again = project.run("up --scale peer=2", timeout=RUN_SECONDS)
    assert "has finished before" in again
    assert "that the image lacks" not in again


def test_images_of_ones_own_get_their_packages(image, project, tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM panmesh\nRUN pip install einops==0.8.0\n")
    project.shell(f"{BUILD} {tmp_path}", timeout=BUILD_SECONDS)
    code = "import einops; print(einops.__version__)"
    assert printed(project, "panmesh-test", code) == "0.8.0\n"

    (tmp_path / "pyproject.toml").write_text('[project]\ndependencies = ["einops==0.7.0"]')
    (tmp_path / "src").mkdir()
    (tmp_path / "src/mine.py").write_text(code)
    project.shell(f"{BUILD} --file deploy/image/project.Dockerfile {tmp_path}", timeout=SECONDS)
    assert printed(project, "panmesh-test", "import mine") == "0.7.0\n"
    project.shell("docker rmi panmesh-test")


def test_the_tidied_libraries_still_work(image, project):
    code = """
import nicegui, opacus, pyarrow.dataset, pyarrow.parquet, sklearn.utils, torch, zstandard
import matplotlib.pyplot, networkx, numpy.testing, scipy.stats
sklearn.utils.all_estimators()
pyarrow.parquet.write_table(pyarrow.table({'a': [1, 2]}), 'a.parquet')
rows = pyarrow.dataset.dataset('a.parquet').to_table()['a'].to_pylist()
torch.multiprocessing.set_sharing_strategy('file_system')
total = sum(torch.utils.data.DataLoader(rows, num_workers=1))
layer = torch.export.export(torch.nn.ReLU(), (total,)).module()
print(layer(total).item(), zstandard.decompress(zstandard.compress(b'a')))
"""
    assert printed(project, "panmesh", code).endswith("3 b'a'\n")
