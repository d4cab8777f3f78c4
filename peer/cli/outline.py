"""What the help of `peer` puts first."""

from peer.cli.help.outline import Outline

_MODULE = "--bootstrap north.ticket --model net:Net --data 'net:loaders(0)'"
_APP = "--bootstrap north.ticket --flower my-app"
_TABLE = "--bootstrap north.ticket --data north.csv"
_KINDS_OF_CODE = (_MODULE, _APP, _TABLE)
_PREDICT = "peer predict new.csv --keep id --out predictions.csv"

OUTLINE = Outline(
    groups={
        "Join, and take part": {
            "doctor": "Check your code, data, ticket, network and disk.",
            "inspect": "Show what a table's columns become, and what would leave.",
            "status": "Show who runs, who gains, and who learns with whom.",
            "watch": "Follow the federation live.",
            "audit": "Show what has left this device.",
            "agree": "Show or give the consent that this device waits for.",
            "leave": "End this device's membership.",
        },
        "Use the model": {
            "report": "Write a page on the model, and on whether joining paid.",
            "predict": "Apply the model to new arrays, images, texts or rows.",
            "export": "Write the model to a file.",
            "serve": "Answer requests for predictions over HTTP.",
            "rollback": "List the last models, or go back to one.",
        },
        "Administer": {
            "health": "Tell a monitor whether the peer is running.",
            "config": "Show the settings.",
            "cache": "Show or clear a pretrained model's cached features.",
            "keys": "Make or show this device's key.",
            "federation": "Manage a federation that has no tickets.",
        },
    },
    everyday={
        "": "--bootstrap --model --data --flower --state",
        "inspect": "--label --positive --omit --categorical --subject --state",
        "doctor": "--bootstrap --model --data --train --evaluate --flower --state --share "
        "--epsilon",
        "predict": "--state --out --csv --keep --interval --threshold --text",
        "status": "--state --local --json",
        "watch": "--state --local --web",
    },
    examples={
        "": [f"peer {flags}" for flags in _KINDS_OF_CODE],
        "inspect": ("peer inspect north.csv --label diagnosis",),
        "doctor": [f"peer doctor {flags}" for flags in _KINDS_OF_CODE],
        "predict": ("peer predict new.npz --out predictions.csv", _PREDICT),
        "export": ("peer export --out north.safetensors",),
    },
)
