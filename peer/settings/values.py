"""The list of a device's settings."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Any, Literal, Self

from pydantic import (
    ByteSize,
    Field,
    SecretStr,
    TypeAdapter,
    ValidationInfo,
    field_serializer,
    field_validator,
    model_validator,
)
from pydantic_settings import BaseSettings, NoDecode, SettingsConfigDict

from peer.base.files.environment import PREFIX
from peer.base.files.user_files import UserPath, names_file
from peer.base.flower_app import config_pairs
from peer.network.security.ticket import is_ticket
from peer.network.wire.address import without_password
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS
from peer.wording import flag

ANY_MEMBER = "any"
"""The value of `members` that lifts that floor."""
LEAST_DAILY_BYTES = 100_000
"""Less would not last for a start, and is more likely a number without its unit."""


class SettingValues(BaseSettings):
    """The settings of a device, with their defaults, and how each is read from a text."""

    model_config = SettingsConfigDict(
        env_prefix=PREFIX, env_ignore_empty=True, extra="forbid", frozen=True
    )

    bootstrap: Annotated[list[str], NoDecode] = Field(
        default=[],
        description="a ticket, or its file; or bootstrap nodes, HOST:PORT, separated by commas",
    )
    ticket: SecretStr | None = Field(
        default=None, description="the ticket that bootstrap invite prints"
    )
    ticket_file: UserPath | None = Field(default=None, description="file with the ticket")
    name: str | None = Field(
        default=None,
        description="name to join by with a ticket for several devices; the host's if not given",
    )
    relay: bool = Field(
        default=False, description="whether to relay the traffic of devices that cannot be dialled"
    )
    relay_limit: float = Field(
        default=100.0,
        ge=0.01,
        le=1e6,
        description="megabytes per second to relay at most; the state remembers it",
    )
    daily_bytes: ByteSize | None = Field(
        default=None,
        description="bytes to send and receive in a day at most, such as 50MB; the state "
        "remembers it; none: no cap",
    )
    plan: UserPath | None = Field(
        default=None, description="a plan file, to run without a bootstrap node"
    )
    index: int | None = Field(
        default=None, ge=0, lt=MAX_PEERS, description="this peer's index; needed with a plan file"
    )
    peer: Annotated[list[str], NoDecode] = Field(
        default=[], description="other peers to dial first, HOST:PORT; separated by commas"
    )
    mqtt: str | None = Field(
        default=None,
        description="broker to meet at without a bootstrap node, mqtts://USER@HOST:8883/FEDERATION",
    )
    mqtt_ca: UserPath | None = Field(
        default=None,
        description="file with the CA certificate by which the broker is verified; the state "
        "remembers it; none: the system's",
    )
    mqtt_password_file: UserPath | None = Field(
        default=None, description="file with the broker's password"
    )
    mqtt_password: SecretStr | None = Field(
        default=None, description="the password itself; keep it off command lines"
    )
    state: UserPath = Field(
        default=Path("peer-state"), description="directory of this peer's state"
    )
    data: str | None = Field(
        default=None,
        description="this peer's own data; those of its last start, else the plan's, if not given",
    )
    share: Literal["models", "sums"] | None = Field(
        default=None,
        description="sums: refuse a plan that sends more than masked sums; the state remembers it",
    )
    epsilon: float | None = Field(
        default=None,
        gt=0,
        description="refuse a plan with less privacy than this; the state remembers it; inf: any",
    )
    members: Annotated[list[str], NoDecode] = Field(
        default=[],
        description="fingerprints of the other members that count for a sum, separated by commas; "
        "the state remembers them; any: all members",
    )
    dealt: bool = Field(
        default=False,
        description="whether all peers have the same data, which the plan divides among them",
    )
    model: str | None = Field(
        default=None,
        description="module:function that makes the model, for plans with model = custom; or a "
        "pretrained model: hf:FOLDER, or hf:NAME, which allows its download",
    )
    task: str | None = Field(
        default=None, description="module:name of the task, for plans with task.kind = custom"
    )
    train: str | None = Field(
        default=None, description="module:function of a training step of your own"
    )
    evaluate: str | None = Field(
        default=None, description="module:function that measures a module on a loader"
    )
    flower: UserPath | None = Field(
        default=None,
        description="folder of a Flower app, its script, or module:name of its client, in place of "
        "data and model",
    )
    run_config: Annotated[list[str], NoDecode] = Field(
        default=[], description="values for the app's run config: KEY=VALUE, a TOML file or a dict"
    )
    node_config: Annotated[list[str], NoDecode] = Field(
        default=[], description="the app's node config at this peer, in the same forms"
    )
    imports: Annotated[list[str], NoDecode] = Field(
        default=[], description="modules with methods or metrics of your own; separated by commas"
    )
    listen: str = Field(
        default="127.0.0.1:0",
        description="HOST:PORT to listen on; port 0: any free. With a ticket: every address, "
        "or the one that the state remembers",
    )
    advertise: str | None = Field(
        default=None,
        description="HOST or HOST:PORT that others dial; auto: the address from which the "
        "bootstrap node is reached",
    )
    federation: UserPath | None = Field(
        default=None,
        description="federation file: who is admitted, by which keys; the state remembers it; "
        "none: no keys",
    )
    insecure: bool = Field(
        default=False, description="whether to listen beyond loopback without a federation file"
    )
    track: Annotated[list[str], NoDecode] = Field(
        default=[],
        description="trackers: tensorboard:DIR, mlflow:URI, wandb:PROJECT; separated by commas",
    )
    observable: bool = Field(
        default=False,
        description="whether to answer observers on other machines without a federation file",
    )
    secret_file: UserPath | None = Field(
        default=None, description="file with the federation's secret, for plans that permute"
    )
    secret: SecretStr | None = Field(
        default=None, description="the secret itself; keep it off command lines"
    )
    replicas: int = Field(default=1, ge=1, le=1000, description="peers in this process")
    device: Literal["cpu", "cuda", "mps", "auto"] = Field(
        default="cpu", description="where to train; auto: on a GPU of CUDA's if there is one"
    )
    threads: int = Field(default=1, ge=1, le=1024, description="threads of one training step")
    metrics: str | None = Field(
        default=None, description="HOST:PORT at which Prometheus finds the metrics of this process"
    )
    log: Literal["text", "json"] = Field(default="text", description="form of the log lines")
    quiet: bool = Field(
        default=False, description="whether to log only the last round, and not who joins or leaves"
    )
    stay: bool = Field(
        default=False,
        description="whether the finished process waits for SIGTERM, so that a supervisor does "
        "not restart it",
    )

    @model_validator(mode="before")
    @classmethod
    def _hide_ticket(cls, given: Any) -> Any:
        """Take a ticket, or its file, out of `bootstrap`: addresses are shown, a ticket never."""
        named = given.get("bootstrap") if isinstance(given, dict) else None
        values = [named] if isinstance(named, str | Path) else named
        if not isinstance(values, list | tuple | set):
            return given
        if not all(isinstance(value, str | Path) for value in values):
            return given
        found: dict[str, Any] = {"bootstrap": []}
        for value in (part for whole in values for part in _bootstrap_parts(str(whole))):
            if _names_ticket_file(value):
                found |= {"ticket": None, "ticket_file": value}
            elif is_ticket(value):
                found |= {"ticket": value, "ticket_file": None}
            else:
                found["bootstrap"].append(value)
        return given | found

    @field_validator("bootstrap", "peer", "imports", "track", "members", mode="before")
    @classmethod
    def _split(cls, value: Any) -> Any:
        """Take values apart at commas: a repeated flag may also hold several."""
        if isinstance(value, str):
            value = [value]
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            return value
        return [part.strip() for item in value for part in item.split(",") if part.strip()]

    @field_validator("run_config", "node_config", mode="before")
    @classmethod
    def _pairs(cls, given: Any, info: ValidationInfo) -> list[str]:
        return [*config_pairs(given, str(info.field_name))]

    @field_validator("daily_bytes", mode="before")
    @classmethod
    def _size(cls, given: Any) -> Any:
        if given is None:
            return None
        # Pydantic alone would read 50,5MB as 50 bytes, and ignore words after a unit.
        if re.fullmatch(r"\d{1,18}(\.\d+)? ?(([kmgt]i?)?b)?", str(given), re.IGNORECASE | re.ASCII):
            size = TypeAdapter(ByteSize).validate_python(given)
            if size >= LEAST_DAILY_BYTES:
                return size
        raise ValueError("give a size of 100kB or more, such as 50MB, or none")

    @field_validator("members")
    @classmethod
    def _fingerprints(cls, given: list[str]) -> list[str]:
        members = sorted({own.lower() for text in given for own in text.split()})
        if members in ([], [ANY_MEMBER]):
            return members
        if not all(re.fullmatch("[0-9a-f]{32}", own) for own in members):
            raise ValueError(
                "give fingerprints of 32 characters, as peer doctor shows them, or any"
            )
        if len(members) < LEAST_MEMBERS - 1:
            raise ValueError("a sum needs three sites, so list at least two others")
        return members

    @model_validator(mode="after")
    def _deals_something(self) -> Self:
        if self.dealt and self.data is None and self.flower is None:
            raise ValueError(
                flag("dealt", True)
                + " needs "
                + flag("data")
                + ": the plan's data are always divided among peers"
            )
        return self

    @field_serializer("mqtt", when_used="json")
    def _shown(self, url: str | None) -> str | None:
        """Mask a password that somebody wrote into the URL: it is refused, but only later."""
        return None if url is None else without_password(url)

    @field_serializer("track", when_used="json")
    def _shown_trackers(self, targets: list[str]) -> list[str]:
        return [without_password(target) for target in targets]


def _names_ticket_file(text: str) -> bool:
    """Tell whether a value of `bootstrap` is read as the file of a ticket, and never dialled."""
    return names_file(text) or text.endswith(".ticket") or text.startswith("/dev/")


def _bootstrap_parts(text: str) -> list[str]:
    """Return a value of `bootstrap` apart at its commas, unless it is one file or one ticket."""
    if names_file(text) or is_ticket(text):
        return [text]
    return [part.strip() for part in text.split(",")]
