"""The flags that stand for fields of `PeerSettings`, and the settings that a command runs with."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin

import typer

from peer.cli.parsing import FlagGroup, Flags, flag, name_of
from peer.settings import PeerSettings

PROCESS = "Logs and process"
_HELP = {
    "Options": {
        "--bootstrap TICKET": "The ticket, or its file; or a bootstrap node's HOST:PORT.",
        "--data SPEC": "This peer's own data: a file.",
        "--state": "Directory of this peer's state; peer-state if not given.",
    },
    "What may leave this device; its state remembers both": {
        "--share models|sums": "With sums, refuse a plan that sends more than masked sums.",
        "--epsilon E": "Refuse a plan without this much differential privacy; inf lifts that.",
    },
    "Network": {
        "--listen HOST:PORT": "Address to listen on.",
        "--advertise HOST[:PORT]": "Address that others dial; auto finds it.",
        "--relay": "Relay the traffic of devices behind routers.",
        "--relay-limit": "Megabytes per second to relay at most.",
    },
    "Learning": {
        "--model MODEL": "hf:NAME (may download it), hf:FOLDER or MODULE:FUNCTION.",
        "--task MODULE:NAME": "Loss and metrics of a custom task.",
        "--import MODULE": "Module with methods or metrics; repeatable.",
        "--device": "Where to train: cpu, cuda or auto.",
        "--threads": "Threads of one training step.",
        "--secret-file": "File with the secret by which updates are permuted.",
        "--share-frozen": "Send frozen parameters, as earlier releases do.",
    },
    "Without a ticket": {
        "--plan": "Plan file, to run without a bootstrap node.",
        "--index": "This peer's index, with --plan.",
        "--peer HOST:PORT": "Another peer to dial; repeatable.",
        "--federation": "Federation file: admits peers, and encrypts.",
        "--insecure": "Listen beyond loopback without keys.",
        "--observable": "Answer remote observers without keys.",
        "--mqtt URL": "Broker to meet at: mqtts://USER@HOST/FEDERATION.",
        "--mqtt-ca": "File with the broker's CA certificate.",
        "--mqtt-password-file": "File with the broker's password.",
        "--replicas": "Number of peers to run in this process.",
        "--dealt": "All peers have the same --data: use only this peer's share.",
    },
    PROCESS: {
        "--log": "Format of the log: text or json.",
        "--quiet": "Log only the last round, and not who joins or leaves.",
        "--track KIND:PLACE": "tensorboard:DIR, mlflow:URI or wandb:PROJECT; repeatable.",
        "--metrics HOST:PORT": "Where Prometheus finds the metrics.",
        "--stay": "When finished, wait for SIGTERM, so that a supervisor does not restart it.",
    },
}
"""The panels of `peer --help`. A flag has the type of the setting of its name."""


def setting_flags(*names: str) -> FlagGroup:
    """Return the flags of the named settings; without names, all flags in their panels."""
    group = {}
    for panel, texts in _HELP.items():
        for usage, text in texts.items():
            spelling, _, metavar = usage.partition(" ")
            name = name_of(spelling)
            kind = _flag_type(PeerSettings.model_fields[name].annotation)
            shown = {"metavar": metavar or None, "rich_help_panel": None if names else panel}
            group[name] = flag(kind, text, spelling, **shown)
    return FlagGroup({name: group[name] for name in names or group})


def _flag_type(annotation: Any) -> Any:
    """Return a setting's type without None, limits and choices: the settings check the value."""
    origin = get_origin(annotation)
    if origin in (None, list):
        return annotation
    return str if origin is Literal else _flag_type(get_args(annotation)[0])


PeerFlags = Annotated[Flags, setting_flags()]
State = Annotated[Path | None, typer.Option(help="Directory of this peer's state.")]
BROKER = FlagGroup(
    mqtt=flag(
        str,
        "Broker to meet at without a bootstrap node.",
        metavar="mqtts://USER@HOST[:PORT]/FEDERATION",
    ),
    mqtt_ca=flag(Path, "File with the broker's CA certificate."),
    mqtt_password_file=flag(
        Path, "File with the broker's password.", "--mqtt-password-file", "--mqtt-password"
    ),
)
BrokerFlags = Annotated[Flags, BROKER]


def settings_of(context: typer.Context, **flags: Any) -> PeerSettings:
    """Return the settings of a command. Its own `flags` override those that stand before its name.

    Raises UserError.
    """
    config, general = context.obj
    own = {name: value for name, value in flags.items() if value is not None}
    return PeerSettings.gather(config=config, **(general | own))
