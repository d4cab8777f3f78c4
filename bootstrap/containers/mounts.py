"""Where the Dockerfile and docker-compose.yml put things."""

from pathlib import Path
from typing import Final

PLAN: Final = Path("/plan.toml")
FOLDER: Final = Path("/own")
NODE: Final = Path("/node")
COUNT: Final = Path("/federation/count")
FEDERATION: Final = Path("/federation/federation.toml")
BEGUN_WITH: Final = Path("/federation/begun-with.json")
KEYS_OF_CODE: Final = Path("/federation/keys-of-code.toml")
"""The plan's keys that only the user's code can tell. The node does not run that code."""
SERVED: Final = Path("/tmp/plan.toml")  # noqa: S108 - each container has its own /tmp
CHECKOUT: Final = Path("/checkout")
"""What a build sees of the checkout."""
ENVIRONMENT: Final = Path("/opt/panmesh")
PACKAGES: Final = Path("/packages")
"""The volume for the packages that the image lacks."""

READABLE: Final = 'the containers run as user 10001: chmod -R a+rX "$FOLDER" lets them read it'
