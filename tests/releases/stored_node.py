"""Serves a stored federation with tickets in the test's process, and so in its virtual time."""

from contextlib import asynccontextmanager

from bootstrap.cli.serving import serve_directory
from bootstrap.server import BootstrapNode
from bootstrap.tickets.admissions import Admissions
from bootstrap.tickets.directory import FederationDirectory
from peer.base.tasks import background


@asynccontextmanager
async def stored_node(folder, address=""):
    """Run the node below a folder during the block, by default at its stored address."""
    directory = FederationDirectory(folder / "node")

    def make(plan):
        admissions = Admissions(directory)
        return BootstrapNode(plan, listen=address, state=directory.run, admissions=admissions)

    async with background() as start:
        start(serve_directory(directory, None, make, None), "node")
        yield
