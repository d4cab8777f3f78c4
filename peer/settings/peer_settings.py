"""`PeerSettings`: where its values come from, and what a peer makes of them."""

from __future__ import annotations

import difflib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from pydantic import (
    ModelWrapValidatorHandler,
    PrivateAttr,
    SecretStr,
    ValidationError,
    model_validator,
)
from pydantic_settings import BaseSettings, InitSettingsSource, PydanticBaseSettingsSource

from peer.base.files.decoding import decode_text
from peer.base.files.environment import DATASETS, PREFIX
from peer.base.files.secrets import read_secret
from peer.base.files.user_files import check_no_files, parquet_parts, parse_toml, text_of, user_text
from peer.base.flower_app import FlowerApp
from peer.base.sources import Sources, is_object
from peer.errors import UserError
from peer.migrate import states
from peer.network.security.ticket import Ticket, is_ticket
from peer.network.wire.address import WILDCARDS, check_ports, dial_address, parse_address
from peer.plan.mistakes import describe
from peer.settings.addresses import check_advertised, nothing_to_dial, shifted
from peer.settings.values import SettingValues
from peer.storage.limits import LIFTED
from peer.storage.run_directory import ADMISSION, REPLICA
from peer.wording import flag

if TYPE_CHECKING:
    from peer.network.mqtt.client import Login

_LIFTABLE = ("daily_bytes", "federation", "mqtt_ca")
"""The limits whose default is to have none."""
_SOURCES = {
    "data": "data",
    "model": "model",
    "task": "task",
    "train": "step",
    "evaluate": "evaluate",
}
"""The settings that may be objects, and their names in `Sources`."""


class PeerSettings(SettingValues):
    """Settings of one `peer` process.

    A program may give `data`, `model`, `task`, `train`, `evaluate` and `flower` as objects, as in
    `run`.

    Examples:
        >>> from panmesh import PeerSettings
        >>> settings = PeerSettings(bootstrap=["127.0.0.1:7700"], data="mine.csv", state="p0")
        >>> settings.check()  # raises UserError if the settings contradict each other
    """

    _objects: Sources = PrivateAttr(default_factory=Sources)
    _script: FlowerApp | None = PrivateAttr(default=None)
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
        client = values.get("flower")
        script = None if isinstance(client, str | os.PathLike) else FlowerApp.of(client)
        if script is not None:
            values["flower"] = script.path
        super().__init__(**values)
        self._script = script
        self._objects = sources

    @property
    def sources(self) -> Sources:
        """The data, model, task, training step and measure, as objects where they were given so."""
        texts = {part: getattr(self, name) for name, part in _SOURCES.items()}
        sources = self._objects.changed(**texts)
        if self.flower is None:  # a config alone is for the app that the state remembers
            return sources
        is_held = self._script is not None and self._script.path == str(self.flower)
        flower = self._script if is_held else self.flower
        return sources.with_flower(FlowerApp.of(flower, self.run_config, self.node_config))

    def with_sources(self, sources: Sources) -> PeerSettings:
        """Return these settings with other data or code."""
        texts = {name: getattr(sources.texts, part) for name, part in _SOURCES.items()}
        other = self.model_copy(update=texts)
        other._objects = sources
        return other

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
            text = decode_text(read_secret(file), f"the password in {file}")
            password = SecretStr(text.rstrip("\r\n"))  # in UTF-16, the line's end is still there
        return Login.parse(self.mqtt, password=password, ca=self.mqtt_ca)

    def replica(self, number: int) -> PeerSettings:
        """Return the settings of one of the process's replicas: own state, own ports, own index."""
        if self.replicas == 1:
            return self
        return self.model_copy(
            update={
                "state": self.state / f"{REPLICA}{number}",
                "listen": shifted(self.listen, number),
                "advertise": None if self.advertise is None else shifted(self.advertise, number),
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
            raise nothing_to_dial(self)
        if self.advertise not in (None, "auto"):
            check_advertised(self.advertise, self.replicas)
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


def _given(values: dict[str, Any]) -> dict[str, Any]:
    """Return the values but for those that are None or empty."""
    return {name: value for name, value in values.items() if value not in (None, "", [], ())}


def _table(config: Path) -> dict[str, Any]:
    """Return what a configuration file says. Raises UserError."""
    text = text_of(config, "the configuration")
    try:
        return states.settings(parse_toml(text), config)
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
