"""The folder of the app in `counting_app`, and a look into its state. Neither imports Flower."""

from peer.learning.learner import APP_CONTEXT, app_in

_PROJECT = """
[project]
name = "counting"
version = "1.0"

[tool.flwr.app]
publisher = "tests"
components = { serverapp = "counting:server", clientapp = "counting:client" }
"""
_CODE = "from tests.support.simulator.counting_app import client, server\n"


def write_app(folder):
    """Return the folder, which has the app from now on."""
    if not folder.exists():
        folder.mkdir()
        (folder / "pyproject.toml").write_text(_PROJECT, encoding="utf-8")
        (folder / "counting.py").write_text(_CODE, encoding="utf-8")
    return folder


def trainings_counted(learner):
    """Return how many trainings the app's `context.state` knows of."""
    from peer.learning.flower.client import records_of

    state = records_of(app_in(learner).local_state()[APP_CONTEXT].tobytes())
    return state["spent"]["trainings"] if "spent" in state else 0
