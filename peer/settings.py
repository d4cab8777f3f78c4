"""The settings of a device: addresses, data, state, and all else that is not in the plan.

Each setting comes from the command line, else the environment (`PANMESH_` and its name in
capitals), else the file given by `--config`, else its default here. A start also takes the limits
that its state keeps: see `peer.runtime.owner.limits`.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, Self

from pydantic import (
    ByteSize,
    Field,
    ModelWrapValidatorHandler,
    PrivateAttr,
    SecretStr,
    TypeAdapter,
    ValidationError,
    ValidationInfo,
    field_serializer,
    field_validator,
    model_validator,
)
from pydantic_settings import (
    BaseSettings,
    InitSettingsSource,
    NoDecode,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
)

from peer.base.files.environment import BOOTSTRAP, CACHE, CONFIG, DATASETS, PREFIX, SUPERVISED
from peer.base.files.secrets import read_secret
from peer.base.files.user_files import (
    UserPath,
    check_no_files,
    decode_text,
    names_file,
    parquet_parts,
    parse_toml,
    text_of,
    user_text,
)
from peer.base.flower_app import FlowerApp, config_pairs
from peer.base.sources import Sources, is_object
from peer.errors import UserError
from peer.network.security.ticket import Ticket, is_ticket
from peer.network.wire.address import (
    WILDCARDS,
    HostPort,
    check_ports,
    dial_address,
    parse_address,
    without_password,
)
from peer.plan.mistakes import describe
from peer.plan.tables.common import LEAST_MEMBERS, MAX_PEERS
from peer.storage.limits import LIFTED
from peer.storage.run_directory import ADMISSION, REPLICA
from peer.storage.run_directory import replica_states as replica_states  # noqa: PLC0414 - f270cb2
from peer.wording import flag

if TYPE_CHECKING:
    from peer.network.mqtt.client import Login

ANY_MEMBER = "any"
"""The value of `members` that lifts that floor."""
LEAST_DAILY_BYTES = 100_000
"""Less would not last for a start, and is more likely a number without its unit."""
_LIFTABLE = ("daily_bytes", "federation", "mqtt_ca")
"""The limits whose default is to have none."""
_SOURCES = {"data": "data", "model": "model", "task": "task", "train": "step"}
"""The settings that may be objects, and their names in `Sources`."""


class PeerSettings(BaseSettings):
    """Settings of one `peer` process.

    A program may give `data`, `model`, `task` and `train` as objects, as in `run`.

    Examples:
        >>> from panmesh import PeerSettings
        >>> settings = PeerSettings(bootstrap=["127.0.0.1:7700"], data="mine.csv", state="p0")
        >>> settings.check()  # raises UserError if the settings contradict each other
    """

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
    flower: UserPath | None = Field(
        default=None, description="folder of a Flower app, in place of data and model"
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
    device: Literal["cpu", "cuda", "auto"] = Field(
        default="cpu", description="where to train; auto: on a GPU if there is one"
    )
    threads: int = Field(default=1, ge=1, le=1024, description="threads of one training step")
    share_frozen: bool = Field(
        default=False,
        description="send frozen parameters too, in a federation that an earlier release began",
    )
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

    _objects: Sources = PrivateAttr(default_factory=Sources)
    _lifted: frozenset[str] = PrivateAttr(default=frozenset())

    def __init__(self, *, sources: Sources | None = None, **values: Any) -> None:
        """Keep the objects among the `values` or in `sources`; their settings get their texts."""
        sources = sources or Sources()
        for name, part in _SOURCES.items():
            given = values.get(name)
            if is_object(given) and not isinstance(given, Path):
                sources = sources.changed(**{part: given})
            if text := getattr(sources.texts, part):
                values[name] = text
        super().__init__(**values)
        self._objects = sources

    @property
    def sources(self) -> Sources:
        """The data, model, task and training step, as objects where they were given so."""
        texts = {part: getattr(self, name) for name, part in _SOURCES.items()}
        sources = self._objects.changed(**texts)
        if self.flower is None:  # a config alone is for the app that the state remembers
            return sources
        return sources.with_flower(FlowerApp.of(self.flower, self.run_config, self.node_config))

    @property
    def lifted(self) -> frozenset[str]:
        """The settings that were given as "none": they are None, whatever the state remembers."""
        return self._lifted

    @model_validator(mode="wrap")
    @classmethod
    def _note_lifted(cls, given: Any, validate: ModelWrapValidatorHandler[Self]) -> Self:
        if not isinstance(given, dict):
            return validate(given)
        lifted = frozenset(name for name in _LIFTABLE if str(given.get(name)) == LIFTED)
        settings = validate(given | dict.fromkeys(lifted))
        settings._lifted = lifted
        return settings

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

    @classmethod
    def gather(cls, *, config: Path | None, **flags: Any) -> PeerSettings:
        """Return the settings of a process. None and empty values count as not given.

        Raises UserError that names the setting and its fault.
        """
        table = {} if config is None else _given(_table(config))
        kind = cls._with_table(table) if table else cls  # a new class is slow to build
        try:
            return kind(**_given(flags))
        except ValidationError as error:
            raise UserError("settings: " + describe(error), _near(table)) from None

    @classmethod
    def _with_table(cls, table: dict[str, Any]) -> type[PeerSettings]:
        class FromFile(cls):  # type: ignore[valid-type, misc]
            @classmethod
            def settings_customise_sources(
                cls,
                settings_cls: type[BaseSettings],
                init_settings: PydanticBaseSettingsSource,
                env_settings: PydanticBaseSettingsSource,
                dotenv_settings: PydanticBaseSettingsSource,  # noqa: ARG003 - the library's
                file_secret_settings: PydanticBaseSettingsSource,  # noqa: ARG003
            ) -> tuple[PydanticBaseSettingsSource, ...]:
                """Order the sources: flags, environment, configuration file."""
                return init_settings, env_settings, InitSettingsSource(settings_cls, table)

        return FromFile

    def shared_secret(self) -> bytes | None:
        """Return the federation's secret, None without one. Raises UserError for a file that
        cannot be read, by others can, or is too long."""
        secret = _itself(self.secret, self.secret_file, "secret")
        if self.secret_file is not None:
            return read_secret(self.secret_file)
        return None if secret is None else secret.get_secret_value().encode()

    def given_ticket(self) -> Ticket | None:
        """Return the ticket, None without one. Raises UserError."""
        ticket = _itself(self.ticket, self.ticket_file, "ticket")
        if self.ticket_file is not None:
            if is_ticket(self.ticket_file.name):  # a message about the file would show it
                return Ticket.parse(self.ticket_file.name)
            return Ticket.load(self.ticket_file)
        return None if ticket is None else Ticket.parse(ticket.get_secret_value())

    @property
    def is_invited(self) -> bool:
        """Whether this peer has a ticket, or has redeemed one with its state."""
        return bool(self.ticket or self.ticket_file) or (self.state / ADMISSION).exists()

    def broker(self) -> Login | None:
        """Return how to log in to the broker, None without one. Raises UserError."""
        if self.mqtt is None:
            return None
        from peer.network.mqtt.client import Login

        file = self.mqtt_password_file
        password = _itself(self.mqtt_password, file, "mqtt_password")
        if file is not None:
            password = SecretStr(decode_text(read_secret(file), f"the password in {file}"))
        return Login.parse(self.mqtt, password=password, ca=self.mqtt_ca)

    def replica(self, number: int) -> PeerSettings:
        """Return the settings of one of the process's replicas: own state, own ports, own index."""
        if self.replicas == 1:
            return self
        return self.model_copy(
            update={
                "state": self.state / f"{REPLICA}{number}",
                "listen": _shifted(self.listen, number),
                "advertise": None if self.advertise is None else _shifted(self.advertise, number),
                "index": None if self.index is None else self.index + number,
            }
        )

    def for_index(self, index: int) -> PeerSettings:
        """Return the settings of the peer that has got an index: it replaces {index} in `data`."""
        # An invited device looks up its spent privacy by its data's path, before it has an index.
        if self.data is None or "{index}" not in self.data or self.is_invited:
            return self
        return self.model_copy(update={"data": self.data.replace("{index}", str(index))})

    def check(self) -> None:
        """Raise UserError when these settings do not name a federation to join, or no address."""
        if not (self.bootstrap or self.is_invited) and self.plan is None and self.mqtt is None:
            raise UserError(
                "no federation to join",
                "give "
                + flag("bootstrap", "TICKET")
                + " or HOST:PORT, or "
                + flag("mqtt", "mqtts://HOST")
                + ", or "
                + flag("plan", "FILE")
                + " "
                + flag("index", "I")
                + " "
                + flag("peer", "HOST:PORT"),
            )
        if (broker := self.broker()) is not None:
            broker.tls_context()
        if self.plan is not None and self.bootstrap:
            raise UserError(
                flag("plan") + " and " + flag("bootstrap") + " exclude each other",
                "the bootstrap node has a plan",
            )
        if self.plan is not None and self.index is None and self.mqtt is None:
            raise UserError(
                flag("plan") + " needs " + flag("index", "I"),
                "each peer of a plan file has its own index",
            )
        data = Path(user_text(self.data or ""))
        if self.data and data.is_dir() and not any(parquet_parts(data)):
            raise UserError(
                flag("data", self.data) + " is a folder, not a specification of data",
                f"write images:FOLDER, for example; the folder of data sets is set by {DATASETS}",
            )
        if (app := self.sources.flower) is not None:
            app.whole_run_config()
        self.shared_secret()
        self.check_addresses()

    def check_addresses(self) -> None:
        """Raise UserError when an address cannot be listened on, told to others, or dialled."""
        listen = parse_address(self.listen, listening=True)
        check_ports("listen", listen, replicas=self.replicas)
        if self.is_invited:
            self._check_invited()
        elif self.relay:
            raise UserError(
                flag("relay", True) + " serves invited devices only", "join by a ticket"
            )
        elif self.advertise is None and listen.host in WILDCARDS:
            keyless = self.federation is None and not self.insecure
            raise UserError(
                flag("listen", self.listen)
                + " listens at every address of this machine"
                + (": without keys anybody could join and read along," if keyless else ",")
                + " and others need one to dial",
                "give "
                + flag("advertise", "HOST")
                + ", or "
                + flag("advertise", "auto")
                + ": the one that faces the bootstrap node"
                + (
                    "; and " + flag("federation", "FILE") + ", or say " + flag("insecure", True)
                    if keyless
                    else ""
                ),
            )
        if self.advertise not in (None, "auto"):
            advertised = parse_address(self.advertise, default_port=0, listening=True)
            check_ports("advertise", advertised, replicas=self.replicas)
            if advertised.host in WILDCARDS:
                raise UserError(
                    flag("advertise", self.advertise)
                    + f": {advertised.host} is no address to dial",
                    "give "
                    + flag("advertise", "HOST")
                    + ", or "
                    + flag("advertise", "auto")
                    + ": the one that faces the bootstrap node",
                )
        check_no_files((*self.bootstrap, *self.peer))
        for address in (*self.bootstrap, *self.peer):
            dial_address(address)

    def _check_invited(self) -> None:
        self.given_ticket()
        for name in ("plan", "peer", "mqtt", "federation", "replicas"):
            if getattr(self, name) != PeerSettings.model_fields[name].default:
                has = (
                    "a ticket" if self.ticket or self.ticket_file else f"the ticket of {self.state}"
                )
                raise UserError(
                    flag(name)
                    + f" does not go with {has}, which admits one device to its federation",
                    "leave out "
                    + flag(name)
                    + ", or join without a ticket and with another "
                    + flag("state"),
                )


def _names_ticket_file(text: str) -> bool:
    """Tell whether a value of `bootstrap` is read as the file of a ticket, and never dialled."""
    return names_file(text) or text.endswith(".ticket") or text.startswith("/dev/")


def _bootstrap_parts(text: str) -> list[str]:
    """Return a value of `bootstrap` apart at its commas, unless it is one file or one ticket."""
    if names_file(text) or is_ticket(text):
        return [text]
    return [part.strip() for part in text.split(",")]


def _given(values: dict[str, Any]) -> dict[str, Any]:
    """Return the values but for those that are None or empty."""
    return {name: value for name, value in values.items() if value not in (None, "", [], ())}


def _table(config: Path) -> dict[str, Any]:
    """Return what a configuration file says. Raises UserError."""
    text = text_of(config, "the configuration")
    try:
        return parse_toml(text)
    except ValueError as error:
        raise UserError(f"cannot read the configuration {config}: {error}") from None


def _near(table: dict[str, Any]) -> str:
    """Return a hint: the setting that a wrong key of a configuration file is near to, if any is."""
    for key in table.keys() - PeerSettings.model_fields.keys():
        plain = key.replace("-", "_").lower()
        if near := difflib.get_close_matches(plain, PeerSettings.model_fields, 1, cutoff=0.7):
            return f"is {key} meant to be {near[0]}? peer config show lists the settings"
    return "peer config show lists them"


def _itself(secret: SecretStr | None, file: Path | None, name: str) -> SecretStr | None:
    """Return a secret that is given itself or by its file. Raises UserError when both are given, or
    when the secret is the name of a file."""
    if secret is None:
        return None
    variable = PREFIX + name.upper()
    if file is not None:
        raise UserError(f"{name} and {name}_file are both given", "leave one of them out")
    try:
        is_file = Path(user_text(secret.get_secret_value())).is_file()
    except (OSError, ValueError):  # too long for a path, or with a zero byte
        is_file = False
    if is_file:
        raise UserError(
            f"{name} ({variable}) is the secret itself, and what is given is the name of a file",
            f"give the file as {name}_file ({variable}_FILE)",
        )
    return secret


def _shifted(address: str, number: int) -> str:
    """Return the address of replica `number`, given the first's: each takes two ports. An address
    without a port stays as it is."""
    if address == "auto":
        return address
    host, port = parse_address(address, default_port=0, listening=True)
    if port == 0:
        return address
    return str(HostPort(host, port + 2 * number))


def settings_variables() -> tuple[str, ...]:
    """Return the variables that say how one peer or bootstrap node runs."""
    return (CONFIG, *BOOTSTRAP, *(PREFIX + name.upper() for name in PeerSettings.model_fields))


def without_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment for processes that are told by flags alone how to run."""
    settings = settings_variables()
    return {name: value for name, value in environment.items() if name.upper() not in settings}


def unread(environment: Mapping[str, str]) -> list[str]:
    """Return a line about every variable that looks like panmesh's and that nobody reads."""
    mine = sorted(name for name in environment if name.upper().startswith(PREFIX))
    if not mine:
        return []
    of_settings = settings_variables()
    known = (CACHE, DATASETS, SUPERVISED, *of_settings)
    lines = []
    for name in mine:
        if name.upper() in of_settings or name in known:
            continue
        near = difflib.get_close_matches(name.upper(), known, 1, cutoff=0.8)
        lines.append(f"nobody reads {name}" + (f"; is it {near[0]}?" if near else ""))
    return lines
