"""What the help of `simulate` puts first."""

from peer.cli.help.outline import Outline

_MODULE = "simulate sites mine:sites --model mine:Net --out runs/mine"
_APP = "simulate run --flower my-app"
_TABLE = "simulate sites sales.csv --label price --site city --out runs/sales"

OUTLINE = Outline(
    groups={
        "Begin here": {
            "sites": "Find out whether your sites gain from learning together.",
            "demo": "Watch eight peers find their two hidden groups.",
        },
        "Run experiments": {
            "list": "List the built-in plans and scenarios.",
            "run": "Run a Flower app, a plan or a scenario, and write its report.",
            "compare": "Compare methods over seeds and settings.",
            "sweep": "Run a scenario over a grid of values.",
            "attacks": "Run methods under attacks, with and without a defence.",
            "paper": "Reproduce a table or figure of a paper.",
        },
        "Look at results": {
            "report": "Write pictures, tables and a page about runs.",
            "view": "Serve a page about finished or running runs.",
            "export": "Write a run's metrics for other tools.",
        },
        "Prepare and measure": {
            "data": "List or download the built-in data sets.",
            "show": "Draw a scenario's network and events, without running it.",
            "calibrate": "Measure how fast a scenario's peers train here.",
            "bench": "Measure speed and memory.",
        },
    },
    everyday={
        "sites": "--model --train --evaluate --label --site --omit --subject --methods --seeds "
        "--out --overwrite",
        "run": "--method --seed --rounds --peers --data --flower --out --overwrite",
        "compare": "--methods --seeds --set --data --flower --import --out",
        "sweep": "--grid --rounds --processes --out",
        "attacks": "--attacks --methods --defence --attackers --seeds --out",
        "paper": "--list --paper-rules --full --seeds --only --out",
        "bench": "--models --sizes --repeats --device --json",
    },
    examples={
        "": ("simulate demo", _MODULE, _APP, _TABLE),
        "sites": (
            _MODULE,
            _TABLE,
            "simulate sites north.csv south.csv west.csv --label price --out runs/three",
        ),
        "run": (_APP, "simulate run churn"),
        "compare": ("simulate compare demo --methods random,panm-grad --seeds 0-2",),
        "sweep": ("simulate sweep churn --grid plan.method=random,panm-grad",),
        "paper": ("simulate paper --list",),
    },
)
