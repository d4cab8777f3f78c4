"""The app of the columns for Flower. Its ServerApp is short, since each start rehearses it."""

from flwr.client import ClientApp
from flwr.server import ServerApp, ServerAppComponents, ServerConfig

from tests.promises.flower import client_fn

server = ServerApp(server_fn=lambda _: ServerAppComponents(config=ServerConfig(num_rounds=2)))
client = ClientApp(client_fn)
