"""The folder on the search path of the processes that tests start."""

import os
from pathlib import Path


def with_startup(search_path):
    """Return a PYTHONPATH with this folder at its end."""
    return os.pathsep.join(filter(None, [str(search_path), str(Path(__file__).parent)]))
