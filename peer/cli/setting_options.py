"""The flags that stand for fields of `PeerSettings`, and the settings that a command runs with."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin

import typer
from pydantic import ByteSize

from peer.cli.parsing import FlagGroup, Flags, flag, name_of
from peer.network.security.ticket import check_ticket_file
from peer.settings import PeerSettings

PROCESS = "Logs and process"
_WITHOUT_TICKET = "Without a ticket"
_HELP = {
    "Options": {
        "--bootstrap TICKET": "Your ticket or its file, or a bootstrap node's HOST:PORT.",
        "--model MODEL": "Your PyTorch module as MODULE:NAME; add --train and --evaluate for your "
        "own loop. Or a pretrained model: hf:NAME (may download it) or hf:FOLDER.",
        "--data DATA": "This site's data: a MODULE:FUNCTION that returns loaders, or a file of "
        "arrays or a table, with any options as in 'FILE#omit=id'. A restart remembers it.",
        "--state DIR": "Directory of key, models and audit; default: peer-state.",
    },
    "Floors: what may leave this device; its state remembers them": {
        "--share models|sums": "With sums, refuse a plan that sends this site's model in a "
        "readable form.",
        "--epsilon E": "Refuse a plan whose differential privacy is weaker than E; inf accepts "
        "any.",
        "--members FINGERPRINTS": "Give only to sums with two of these members, and rely only on "
        "their noise; separated by commas. peer doctor shows fingerprints; any lifts this.",
    },
    "Network; with a ticket, the defaults usually work": {
        "--name NAME": "Name to join by, if the ticket is for several devices; the host's name if "
        "not given.",
        "--listen HOST:PORT": "Address to listen on. Fix the port to open it in a firewall. With a "
        "ticket, the default is every address, and a restart remembers another.",
        "--advertise HOST[:PORT]": "Address at which the others reach this device; auto finds it.",
        "--relay": "Pass on encrypted traffic for devices that nobody can connect to.",
        "--relay-limit": "Megabytes per second to relay at most. A restart remembers it.",
        "--daily-bytes SIZE": "Bytes to send and receive in a day, such as 50MB; the device then "
        "goes offline until its next day. A restart remembers it; none lifts it.",
    },
    "Your own code, and hardware": {
        "--task MODULE:NAME": "Loss and metrics of a custom task.",
        "--train MODULE:FUNCTION": "Your training step: train(module, loader, t).",
        "--evaluate MODULE:FUNCTION": "Your evaluation: evaluate(module, loader) returns a number "
        "or named numbers, of which the plan's metric decides.",
        "--import MODULE": "Module with methods or metrics of your own; repeatable.",
        "--device": "Where to train: cpu, cuda, mps or auto.",
        "--threads": "Threads of one training step.",
        "--secret-file": "File with the peers' common secret, if the plan sets cfl.permute.",
    },
    "Flower apps": {
        "--flower DIR": "A Flower app's folder, script or MODULE:NAME, in place of --model and "
        "--data. A restart remembers it.",
        "--run-config KEY=VALUE": "Values for the app's run config, or a TOML file; repeatable.",
        "--node-config KEY=VALUE": "This device's node config, or a TOML file; repeatable.",
    },
    _WITHOUT_TICKET: {
        "--plan": "Plan file, to run without a bootstrap node.",
        "--index": "This peer's number, from 0; needed with --plan.",
        "--peer HOST:PORT": "Another peer to dial; repeatable.",
        "--federation": "File from peer federation new, which admits peers and encrypts. A restart "
        "remembers it; none lifts it.",
        "--insecure": "Accept other machines without keys: anybody can then join and read.",
        "--observable": "Let other machines watch this peer, though there are no keys.",
        "--mqtt URL": "MQTT broker to meet at: mqtts://USER@HOST[:PORT]/FEDERATION.",
        "--mqtt-ca": "File with the broker's CA certificate. A peer's restart remembers it.",
        "--mqtt-password-file": "File with the broker's password.",
        "--replicas": "Number of peers to run in this process.",
        "--dealt": "For simulations: all peers read the same --data, and each takes its part.",
    },
    PROCESS: {
        "--log": "Format of the log: text or json.",
        "--quiet": "Log only the last round, and not who joins or leaves.",
        "--track KIND:PLACE": "Also log scores to tensorboard:DIR, mlflow:URI or wandb:PROJECT; "
        "repeatable.",
        "--metrics HOST:PORT": "Address at which to serve metrics for Prometheus.",
        "--stay": "When finished, wait for SIGTERM, so that a supervisor does not restart it.",
    },
}
"""The panels of `peer --help-all`. A flag has the type of the setting of its name."""


def setting_flags(*names: str) -> FlagGroup:
    """Return the flags of the named settings; without names, all flags in their panels."""
    group = {}
    for panel, texts in _HELP.items():
        for usage, text in texts.items():
            spelling, _, metavar = usage.partition(" ")
            name = name_of(spelling)
            kind = _flag_type(PeerSettings.model_fields[name].annotation)
            shown = {"metavar": metavar or None, "rich_help_panel": panel}
            group[name] = flag(kind, text, spelling, **shown)
    return FlagGroup({name: group[name] for name in names or group})


def _flag_type(annotation: Any) -> Any:
    """Return a setting's type without None, limits and choices: the settings check the value."""
    if annotation is ByteSize:
        return str
    origin = get_origin(annotation)
    if origin in (None, list):
        return annotation
    return str if origin is Literal else _flag_type(get_args(annotation)[0])


PeerFlags = Annotated[Flags, setting_flags()]
State = Annotated[
    Path | None, typer.Option(help="This device's state directory; peer-state if not given.")
]
BROKER = FlagGroup(
    setting_flags("mqtt", "mqtt_ca"),
    mqtt_password_file=flag(
        Path,
        "File with the broker's password.",
        "--mqtt-password-file",
        "--mqtt-password",
        rich_help_panel=_WITHOUT_TICKET,
    ),
)
BrokerFlags = Annotated[Flags, BROKER]


def settings_of(context: typer.Context, **flags: Any) -> PeerSettings:
    """Return the settings of a command. Its own `flags` override those that stand before its name.

    Raises UserError.
    """
    config, general = context.obj
    own = {name: value for name, value in flags.items() if value is not None}
    settings = PeerSettings.gather(config=config, **(general | own))
    if "bootstrap" in flags and settings.ticket_file is not None:
        check_ticket_file(settings.ticket_file)
    return settings
