"""What the help of `bootstrap` puts first."""

from peer.cli.help.outline import Outline

_INITS = (
    "bootstrap init fleet --model custom         # for a PyTorch module",
    "bootstrap init fleet --model flower         # for a Flower app",
    "bootstrap init fleet --label diagnosis      # for tables",
)
_INVITE = "bootstrap invite north --out north.ticket"

OUTLINE = Outline(
    groups={
        "Set up a federation": {
            "init": "Found a federation: write its plan and its key.",
            "invite": "Make a ticket that admits one device, or several.",
            "check": "Say what a plan runs, or what is wrong with it.",
        },
        "While it runs": {
            "status": "Show who runs, who gains, and who learns with whom.",
            "change": "Learn a new model, with other code, classes or columns.",
            "revoke": "Expel a device, or cancel its ticket.",
        },
        "Study the method cfl": {
            "tree": "Draw how a run split its peers into clusters.",
            "theory": "Say whether clusters are sure to be separated.",
        },
    },
    everyday={
        "": "--state --listen --advertise --web",
        "init": "--model --metric --direction --label --positive --omit --subject --rounds "
        "--min-peers --share --advertise",
    },
    examples={
        "": (
            *_INITS,
            f"{_INVITE}   # one for each device",
            "bootstrap --state fleet                     # keeps running",
        ),
        "init": _INITS,
        "invite": (_INVITE, "bootstrap invite pumps --uses 50 --expires 30d"),
    },
)
