"""What the help of `peer` puts first."""

from peer.cli.help.outline import Outline

_DOCTOR = "peer doctor --bootstrap north.ticket --data north.csv"
_PREDICT = "peer predict new.csv --keep id --out predictions.csv"

OUTLINE = Outline(
    groups={
        "Before you join": {
            "inspect": "Show what a table's columns become, and what would leave.",
            "doctor": "Check the data, ticket, network and disk.",
        },
        "Use the model": {
            "report": "Write a page on the model, and on whether joining paid.",
            "predict": "Apply the model to new rows, texts or images.",
            "export": "Write the model to a file.",
            "serve": "Answer requests for predictions over HTTP.",
            "rollback": "List the last models, or go back to one.",
        },
        "As a member": {
            "status": "Show who runs, who gains, and who learns with whom.",
            "watch": "Follow the federation live.",
            "audit": "Show what has left this device.",
            "agree": "Show or give the consent that this device waits for.",
            "leave": "End this device's membership.",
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
        "": "--bootstrap --data --state --share",
        "inspect": "--label --positive --omit --categorical --subject --state",
        "doctor": "--bootstrap --data --flower --state --share --epsilon",
        "predict": "--state --out --csv --keep --interval --threshold --text",
        "status": "--state --local --json",
        "watch": "--state --local --web",
    },
    examples={
        "": ("peer --bootstrap north.ticket --data north.csv   # keeps running", _PREDICT),
        "inspect": ("peer inspect north.csv --label diagnosis",),
        "doctor": (_DOCTOR,),
        "predict": (_PREDICT,),
        "export": ("peer export --out north.safetensors",),
    },
)
