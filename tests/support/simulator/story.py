"""A story, drawn from a seed: a federation, and what happens to it. `events` acts it out."""

import random
from typing import NamedTuple

from tests.support.simulator.samples import FORMS

NAMES = "abcdefghijkl"
NODE = "node"
FOR_GOOD = None
"""The duration of what is never undone."""

_SIZES = {2: 3, 3: 12, 4: 14, 5: 6, 6: 3, 8: 1, 12: 0.5}
_OF_MACHINES = {
    "stop": 4,
    "kill": 4,
    "sleep": 3,
    "hibernate": 2,
    "cut": 3,
    "reset": 1,
    "restore": 3,
}
_OF_SITES = {"split": 1, "slow": 1, "delay": 2, "grow": 3, "shrink": 2, "spoil": 1, "widen": 1}
_WITH_TICKETS = {"leave": 1, "revoke": 3, "change": 2}
_WITHOUT_GROUPS = (855481, 6010731)
"""These seeds have shown faults before there were groups, and keep their tables."""
WITHOUT_FLEET = (
    *range(22),
    41,
    108,
    1017,
    2130,
    2315,
    4015,
    *_WITHOUT_GROUPS,
    954740013,
    954740486,
)
"""These seeds keep the stories that they had before `_with_fleet`. The last have shown faults."""
OF_FLEETS = (
    10001,
    10005,
    10034,
    10038,
    10042,
    10047,
    10086,
    10088,
    10091,
    10119,
    20013,
    30076,
    30090,
    500006,
    600233,
    700019,
    800109,
    800239,
    800285,
    900002,
    910111,
    920008,
    931004,
    931359,
    931421,
    931457,
    960074,
    960268,
    970266,
    972075,
    975081,
)
"""These keep the stories that they had before `_with_boards`. Most have shown a fault."""
OF_BOARDS = (2000000, 2000006, 2000015, 2000034, 2000036, 3000013)
"""These have new code, caps, wrong clocks and clones, and never a Flower app."""
OF_APP = {"model": "flower", "training": None}
"""The keys of a world whose devices run a Flower app."""
_OF_DATA_OR_CODE = ("grow", "shrink", "spoil", "widen", "adopt", "tune", "update", "recode")
_OF_BOARDS = {"cap": 3, "jump": 3, "boot": 2, "clone": 3}
_OF_FLEETS = {"hang": 3, "drag": 2, "grow": 2, "widen": 2, "shrink": 1, "spoil": 1}
_CAN_LAST = ("stop", "kill", "shrink", "spoil", "slow", "hang", "drag", "jump")
_STEPS = ("meet", "share", "list", "offer", "part", "total", "edition", "announce")
"""Kinds and topics of messages, which mark the steps of the protocols."""


class Arrival(NamedTuple):
    name: str
    at: float
    rows: int
    latency: float
    work: float
    is_hidden: bool
    is_opposed: bool = False
    listed: str = ""  # the names of the sites in its --members
    device: dict | None = None  # the arguments of a `Device`


class Event(NamedTuple):
    """What happens to `who` for some `seconds`. It begins `at` a time, or sooner when `who` sends
    its message number `count` of a `step`. `detail` picks among the variants of a kind."""

    at: float
    kind: str
    who: str
    seconds: float | None = FOR_GOOD
    step: str = ""
    count: int = 1
    detail: int = 0


class Story(NamedTuple):
    """`wishes`, `keys` and `tickets` are the arguments of its `World`."""

    seed: int
    tickets: bool
    wishes: dict
    keys: dict
    arrivals: list[Arrival]
    events: list[Event]

    def __str__(self):
        way = "tickets" if self.tickets else "addresses"
        lines = [f"story {self.seed}: by {way}, {self.wishes | self.keys}"]
        lines += [f"  {part}" for part in sorted(self.arrivals + self.events, key=lambda p: p.at)]
        return "\n".join(lines)


def draw(seed):
    """Return the story of a seed."""
    rng = random.Random(f"story {seed}")
    names = NAMES[: _weighted(rng, _SIZES)]
    tickets = rng.random() < 0.7
    wishes = rng.choice([{}, {}, {"share": "sums"}, {"epsilon": 4.0}])
    method = "auto" if wishes else rng.choice(["auto", "panm-loss", "panm-grad", "cfl", "cfl"])
    if tickets and "epsilon" not in wishes and rng.random() < 0.2:
        wishes["task"] = None  # the first devices decide
    keys = {"method": method, "pace": _weighted(rng, {60: 6, 120: 6, 600: 1}), "renew": 2}
    arrivals = [
        Arrival(
            name,
            at=round(rng.uniform(0, _weighted(rng, {2: 7, 15: 1, 120: 2})), 1),
            rows=_weighted(rng, {80: 3, 120: 2, 600: 1}),
            latency=rng.choice([0.001, 0.01, 0.05]),
            work=rng.choice([0.002, 0.02, 0.1]),
            is_hidden=tickets and rng.random() < 0.3,
        )
        for name in names
    ]
    kinds = _OF_MACHINES | _OF_SITES | (_WITH_TICKETS if tickets else {})
    events = [_event(rng, _weighted(rng, kinds), names) for _ in range(rng.randint(2, 7))]
    # Groups are drawn last, so that a seed keeps its events.
    if len(names) >= 6 and seed not in _WITHOUT_GROUPS and rng.random() < 0.7:
        opposed = rng.sample(names, len(names) // 2)
        arrivals = [own._replace(is_opposed=own.name in opposed) for own in arrivals]
    story = Story(seed, tickets, wishes, keys, arrivals, events)
    if seed in WITHOUT_FLEET:
        return story
    story = _with_fleet(story)
    if seed in OF_FLEETS:
        return story
    story = _with_boards(story)
    return story if seed in OF_BOARDS else _with_app(story)


def _with_fleet(story):
    """Return the story with events of a fleet in place of some others, and perhaps with devices
    that have their own module, or with a site that lists its members."""
    rng = random.Random(f"fleet {story.seed}")
    names = [arrival.name for arrival in story.arrivals]
    kinds = _OF_FLEETS | ({"tune": 2, "adopt": 2} if story.tickets else {})
    if "epsilon" not in story.wishes and rng.random() < 2 / 3:
        story = _with_devices(rng, story)
        kinds["update"] = 4
    by_sums = "share" in story.wishes or "epsilon" in story.wishes
    if story.tickets and by_sums and len(names) >= 3 and rng.random() < 0.4:
        story = _with_listed(rng, story)
    events = []
    for event in story.events:
        if rng.random() < 0.55:
            events.append(event)
            continue
        kind = _weighted(rng, kinds)
        if kind == "update":  # an operator rolls out one module at a time
            del kinds[kind]
        events.append(_event(rng, kind, names, durations=(20, 100, 100, 200)))
    return story._replace(events=events)


def _with_boards(story):
    """Return the story with up to two events of `DeviceEvents` in place of others."""
    rng = random.Random(f"boards {story.seed}")
    names = [arrival.name for arrival in story.arrivals]
    kinds = _OF_BOARDS | ({"recode": 6} if story.arrivals[0].device else {})
    events = story.events.copy()
    for place in rng.sample(range(len(events)), rng.choice([0, 1, 1, 2, 2])):
        kind = _weighted(rng, kinds)
        if kind == "recode":  # an operator rolls out one version at a time
            del kinds[kind]
        events[place] = _event(rng, kind, names, durations=(5, 20, 60, 100))
    return story._replace(events=events)


def _with_app(story):
    """Return the story, or one in eight with devices that run a Flower app with a state. These
    crash once or twice, and also in place of the events that need other data or code."""
    rng = random.Random(f"app {story.seed}")
    if rng.random() >= 1 / 8:
        return story
    names = [arrival.name for arrival in story.arrivals]
    by_sums = "share" in story.wishes or "epsilon" in story.wishes  # an app takes no epsilon
    events = [event for event in story.events if event.kind not in _OF_DATA_OR_CODE]
    crashes = len(story.events) - len(events) + rng.randint(1, 2)
    events += [_event(rng, "crash", names, durations=(1, 5, 20, 60)) for _ in range(crashes)]
    return story._replace(
        wishes={"model": "flower"} | ({"share": "sums"} if by_sums else {}),
        keys=story.keys | OF_APP,
        arrivals=[own._replace(device=None, listed="") for own in story.arrivals],
        events=events,
    )


def _with_devices(rng, story):
    forms = rng.choice([FORMS, *([form] for form in FORMS)])
    has_signals = rng.random() < 0.6
    arrivals = []
    for arrival in story.arrivals:
        device = {
            "form": rng.choice(forms),
            "has_signals": has_signals,
            "has_other_bits": rng.random() < 0.25,
        }
        # A round of a module is an epoch, so many rows would only cost time.
        arrivals.append(arrival._replace(device=device, rows=min(arrival.rows, 200)))
    return story._replace(wishes=story.wishes | {"model": "custom"}, arrivals=arrivals)


def _with_listed(rng, story):
    """Let the first site count only on some of the others."""
    first, *others = story.arrivals
    listed = rng.sample([other.name for other in others], rng.randint(2, len(others)))
    if first.device:  # a floor counts a tailored batch as one row, and wants ten in a round
        story = story._replace(keys=story.keys | {"training": {"steps": 10}})
    return story._replace(arrivals=[first._replace(listed="".join(sorted(listed))), *others])


def step_of(detail):
    return _STEPS[detail % len(_STEPS)]


def _event(rng, kind, names, durations=(1, 5, 20, 20, 60, 150)):
    who = rng.choice(names)
    at_node = {"change": 1, "tune": 1, "restore": 0.7}.get(kind, 0.2 * (kind in _OF_MACHINES))
    if rng.random() < at_node:
        who = NODE
    seconds = rng.choice(durations)
    if kind in _CAN_LAST and who != NODE and rng.random() < 0.25:
        seconds = FOR_GOOD
    at = round(rng.uniform(0, rng.choice([20, 150, 150])), 1)
    event = Event(at, kind, who, seconds, detail=rng.randrange(1000))
    if who == NODE or rng.random() < 0.6:
        return event
    step = rng.choice([*_STEPS, "part", "total", "total"])
    return event._replace(step=step, count=rng.randint(1, 25 if step in ("part", "total") else 3))


def _weighted(rng, weights):
    return rng.choices(list(weights), weights.values())[0]
