"""What the help of `bootstrap` puts first."""

from peer.cli.help.outline import Outline

_INIT = "bootstrap init clinics --label diagnosis"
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
            "change": "Learn a new model, with other columns or another label.",
            "revoke": "Expel a device, or cancel its ticket.",
        },
        "Study the method cfl": {
            "tree": "Draw how a run split its peers into clusters.",
            "theory": "Say whether clusters are sure to be separated.",
        },
    },
    everyday={
        "": "--state --listen --advertise --web",
        "init": "--label --positive --omit --subject --min-peers --share --advertise",
    },
    examples={
        "": (
            _INIT,
            f"{_INVITE}   # one for each device",
            "bootstrap --state clinics                   # keeps running",
        ),
        "init": (_INIT,),
        "invite": (_INVITE, "bootstrap invite pumps --uses 50 --expires 30d"),
    },
)
