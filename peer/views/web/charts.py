"""What the page's charts show: ECharts options, as plain data, from a `FederationLog`."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean
from typing import Any, TypeGuard, TypeVar

from peer.metrics.curves import Line, curves_of, figures_in, mean_curve, metric_of, title_of
from peer.metrics.formatting import CLUSTER_COLOURS, peer_title, site_name
from peer.metrics.found_groups import has_planted_groups
from peer.metrics.headline import Headline
from peer.metrics.rows import TopologyRow, mutual_components
from peer.observing.federation_log import FederationLog
from peer.observing.presence import GONE, Presence
from peer.text.markup import escape
from peer.views.web import intervals

Options = dict[str, Any]
Item = TypeVar("Item")

GREY = "#9e9e9e"
COLOURS = CLUSTER_COLOURS[:-1]
"""Of clusters: without the palette's grey, which would look dead."""
EACH = 60
"""Peers up to which each has a line of its own."""
MOST_EDGES = 3000
"""Edges drawn at most: a browser without a GPU stays fluent."""
MOST_FIGURES = 12
"""Figures of training and validation that get a chart."""
MOST_POINTS = 600
"""Rounds of a curve at most: the page sends all its curves anew every second."""
_ABSENT = (Presence.WAITED, Presence.UNKNOWN)
_TEXT = "#8a8a8a"
"""Of axes and legends: read on white and on black."""
_RATIO = Headline("ratio", "ratio", decimals=2)
_PERCENT = "share => share == null ? '-' : `${Math.round(1000 * share) / 10} %`"


def cluster_colour(cluster: int | None) -> str:
    """Return the colour of a cluster; that of the first where none is known."""
    return COLOURS[(cluster or 0) % len(COLOURS)]


def has_true_clusters(log: FederationLog) -> bool:
    """Tell whether the peers' true clusters are known."""
    known = (log.cluster_of(index) is not None for index in log.peers)
    return log.plan.partition.kind != "sites" and any(known)


def living_topology(log: FederationLog) -> Mapping[int, TopologyRow]:
    """Return the last choices of the peers that are not gone."""
    return {i: own for i, own in log.latest_topology().items() if log.presence(i) not in GONE}


def found_clusters(log: FederationLog, choices: Mapping[int, TopologyRow]) -> dict[int, int]:
    """Return the number of each peer's group, by which it is coloured and placed.

    Beside planted groups, that is its component in the graph of mutual bags, largest first. Chance
    makes such components too, so elsewhere only tested groups count, and one more has all others.
    """
    if not has_planted_groups(log.plan):
        if (found := log.groups()) is None:
            return {}
        others = len(found.grouping.groups)
        return {i: others if (group := found.group_of(i)) is None else group for i in log.peers}
    components = mutual_components({i: row.bag or row.neighbours for i, row in choices.items()})
    return {i: number for number, own in enumerate(components) for i in own}


def positions(
    groups: Mapping[int, int | None], peers: Sequence[int]
) -> dict[int, tuple[float, float]]:
    """Return places of peers: each cluster is a ring, and the rings stand on a circle."""
    rings: dict[int, list[int]] = {}
    for index in peers:
        group = groups.get(index)
        rings.setdefault(-1 if group is None else group, []).append(index)
    most = max((len(own) for own in rings.values()), default=1)
    radius = 0.0 if len(rings) == 1 else (1.6 * most + 8) / math.sin(math.pi / max(2, len(rings)))
    found = {}
    for number, (_, own) in enumerate(sorted(rings.items())):
        angle = 2 * math.pi * number / len(rings) - math.pi / 2
        x, y = radius * math.cos(angle), radius * math.sin(angle)
        for place, index in enumerate(own):
            turn = 2 * math.pi * place / len(own)
            ring = 1.5 * len(own) + 2
            found[index] = (x + ring * math.cos(turn), y + ring * math.sin(turn))
    return found


def topology_options(
    log: FederationLog, choices: Mapping[int, TopologyRow], *, bags: bool, by_found: bool
) -> Options:
    """Return the graph of peers: nodes by cluster, edges are bags (mutual ones without an arrow),
    or this round's averaging (an arrow to the peer that takes the model)."""
    peers = [i for i in log.peers if log.presence(i) not in (Presence.INVITED, Presence.EXPIRED)]
    true = {i: log.cluster_of(i) for i in peers}
    found: Mapping[int, int | None] = found_clusters(log, choices)
    groups = found if by_found else true
    places = positions(true if any(c is not None for c in true.values()) else found, peers)
    nodes = {index: _node(log, index, places[index], groups.get(index)) for index in peers}
    frame: Options = {}
    if log.plan.has_names:
        _name_on_ring(log, nodes, found)
        frame = {
            "left": "center",
            "top": "middle",
            "height": "50%" if len(peers) <= EACH else "85%",
        }
    edges = [
        edge
        for edge in (_bag_edges(choices) if bags else _averaging_edges(choices))
        if int(edge["source"]) in nodes and int(edge["target"]) in nodes
    ]
    return {
        "tooltip": {},
        "aria": {"enabled": True},
        "animation": False,
        "series": [
            {
                "type": "graph",
                "layout": "none",
                "roam": True,
                **frame,
                "data": [*nodes.values()],
                "links": edges[:MOST_EDGES],
                "edgeSymbolSize": [0, 6],
                "label": {"show": len(peers) <= 100, "fontSize": 9, "color": "#fff"},
                "emphasis": {"focus": "adjacency", "scale": False},
                "lineStyle": {"color": _TEXT, "width": 0.8, "opacity": 0.55},
            }
        ],
    }


def _name_on_ring(
    log: FederationLog, nodes: Mapping[int, Options], found: Mapping[int, int | None]
) -> None:
    """Move the nodes onto one ring, by found cluster, where their names point outwards."""
    n = len(nodes)
    for place, index in enumerate(sorted(nodes, key=lambda i: (i not in found, found.get(i), i))):
        # The ring starts on a diagonal, so that the frame of two sites has an area.
        degrees = 360 * place / n - 135
        x, y = math.cos(math.radians(degrees)), math.sin(math.radians(degrees))
        label = {
            "show": n <= EACH,
            "color": _TEXT,
            "fontSize": 11,
            "position": "inside",
            "rotate": (180 if x < 0 else 0) - degrees,
            "align": "right" if x < 0 else "left",
            "padding": [0, 11],
        }
        name = site_name(log.plan, index, 16)
        nodes[index].update(id=str(index), name=name, x=100 * x, y=100 * y, label=label)
        nodes[index]["symbolSize"] = max(4, min(16, 600 // n))


def _tooltip(text: str) -> str:
    """Return a text in which ECharts sees neither HTML nor a template."""
    return escape(text).replace("{", "&#123;")


def _node(
    log: FederationLog, index: int, place: tuple[float, float], cluster: int | None
) -> Options:
    seen = log.sighting(index)
    presence = seen.presence
    said = [peer_title(log.plan, index), seen.word]
    if seen.round:
        said.append(f"round {seen.round}")
    style: Options = {"color": GREY if presence in GONE else cluster_colour(cluster)}
    if presence in _ABSENT:
        style = {"color": "transparent", "borderColor": GREY, "borderWidth": 1}
    if presence is Presence.SUSPECT:
        style |= {"borderColor": "#d32f2f", "borderWidth": 2}
    return {
        "name": str(index),
        "x": place[0],
        "y": place[1],
        "symbolSize": 16 if len(log.peers) <= 100 else 9,
        "itemStyle": style,
        "tooltip": {"formatter": _tooltip(", ".join(said))},
    }


def _bag_edges(choices: Mapping[int, TopologyRow]) -> list[Options]:
    bags = {i: set(row.bag) for i, row in choices.items()}
    edges: list[Options] = []
    for i, bag in bags.items():
        for j in sorted(bag):
            mutual = i in bags.get(j, ())
            if mutual and j < i:
                continue
            edge: Options = {"source": str(i), "target": str(j)}
            if not mutual:
                edge |= {"symbol": ["none", "arrow"], "lineStyle": {"type": "dashed"}}
            edges.append(edge)
    return edges


def _averaging_edges(choices: Mapping[int, TopologyRow]) -> list[Options]:
    return [
        {"source": str(j), "target": str(i), "symbol": ["none", "arrow"]}
        for i, row in choices.items()
        for j in row.neighbours
    ]


def usable_options(log: FederationLog, peers: Sequence[int]) -> Options:
    """Return the mean score of some peers' usable models at each renewal, against their models
    alone. Where no site's scores are known, return the errors of the federation's verdicts."""
    metric, told = log.headline, [log.sighting(index).renewals for index in peers]
    if log.overall is not None and len(peers) > 1 and not any(told):
        metric, told = intervals.summed_error(log.overall.errors.measure), [log.renewals]
    newest: dict[int, tuple[float, float]] = {}
    means = []
    for t in sorted({t for own in told for t in own}):
        # A peer that misses a renewal keeps its model, so the mean stays over the same peers.
        newest |= {place: own[t] for place, own in enumerate(told) if t in own}
        means.append([t, *map(fmean, zip(*newest.values(), strict=True))])
    series = []
    for place, (name, kind) in enumerate({"federated": "solid", "alone": "dashed"}.items(), 1):
        style = {"width": 3, "color": intervals.COLOURS[name], "type": kind}
        line = _line(name, [[own[0], own[place]] for own in means], style)
        series.append(line | {"showSymbol": len(means) < 30})
    title = f"{metric.capitalised} of the usable model"
    options = _curves(log, title, series, ["federated", "alone"], metric)
    options["yAxis"].pop("max", None)  # the gap between the two lines is what matters
    return options


def accuracy_options(log: FederationLog) -> Options:
    """Return the headline metric over rounds: mean, worst, and each peer's where they are few."""
    rounds = _some(log.rounds)
    curve, found = log.curve("score", rounds), found_clusters(log, living_topology(log))
    cluster_of = log.cluster_of if has_true_clusters(log) else found.get
    values = {t: log.values(t, "score") for t in rounds}
    series = []
    for index in log.peers if len(log.peers) <= EACH else ():
        line = [[t, values[t][index]] for t in rounds if index in values[t]]
        colour = GREY if log.presence(index) in GONE else cluster_colour(cluster_of(index))
        style = {"width": 0.7, "color": colour, "opacity": 0.45}
        series += [_line(peer_title(log.plan, index), line, style)] if line else []
    mean = [[t, own[0]] for t, own in curve.items()]
    worst = [[t, own[1]] for t, own in curve.items()]
    series.append(_line("mean", mean, {"width": 3, "color": "#1976d2"}))
    series.append(_line("worst peer", worst, {"width": 2, "color": "#d32f2f", "type": "dashed"}))
    legend = ["mean", "worst peer"]
    if alone := [[t, log.alone[t]] for t in rounds if t in log.alone]:
        series.append(_line("alone", alone, {"width": 2, "color": GREY, "type": "dotted"}))
        legend.append("alone")
    title = f"{log.headline.capitalised} of the networks on test rows"
    return _curves(log, title, series, legend, log.headline)


def learning_options(log: FederationLog, peers: Sequence[int]) -> list[Options]:
    """Return a chart for each figure of training and validation that some peers have, over rounds:
    the mean, and each peer's where they are few."""
    rows = (row for index in peers for row in _some(log.rows_of(index)))
    line = Line(log.plan.method, curves_of(rows), log.plan)
    charts = []
    for figure in figures_in([line], log.headline)[:MOST_FIGURES]:
        by_site = line.of_networks(figure)
        thin = {"width": 0.7, "color": "#1976d2", "opacity": 0.4}
        series = [
            _line(peer_title(log.plan, index), [*curve.items()], thin)
            for index, curve in (by_site.items() if 1 < len(by_site) <= EACH else ())
        ]
        names = ["mean" if len(peers) > 1 else "network"]
        mean = _line(names[0], [*mean_curve(by_site).items()], {"width": 3, "color": "#1976d2"})
        series.append(mean | {"showSymbol": len(mean["data"]) == 1})
        if finals := mean_curve(line.of_final_models(figure)):
            names.append("final model")
            final = _line(names[1], [*finals.items()], {"width": 0, "color": "#009E73"})
            series.append(final | {"showSymbol": True, "symbol": "diamond", "symbolSize": 12})
        metric = metric_of(figure, log.headline)
        # ECharts reads braces in a title as a template.
        title = title_of(figure, metric).removesuffix(", %").replace("{", "(").replace("}", ")")
        options = _curves(log, title, series, names, metric)
        options["yAxis"].pop("max", None)  # its changes are what matters
        charts.append(options)
    return charts


def bags_options(log: FederationLog) -> Options:
    """Return the mean precision and recall of bags over rounds."""
    colours = {"precision": "#009E73", "recall": "#E69F00"}
    series = [_line(name, _means(log, name), {"color": colour}) for name, colour in colours.items()]
    return _curves(log, "Partners against true clusters", series, [*colours], _RATIO)


def traffic_options(log: FederationLog) -> Options:
    """Return the mean megabytes that a peer has sent and received so far, over rounds."""
    colours = {"wire_sent": "#56B4E9", "wire_received": "#CC79A7"}
    names = {"wire_sent": "sent", "wire_received": "received"}
    if not any(sent for _, sent in _means(log, "wire_sent")):
        colours = {"payload_received": "#CC79A7"}
        names = {"payload_received": "models and evidence received"}
    series = [
        _line(names[key], [[t, own / 1e6] for t, own in _means(log, key)], {"color": c})
        for key, c in colours.items()
    ]
    return _curves(log, "Traffic of an average peer so far, in MB", series, list(names.values()))


def peer_options(log: FederationLog, index: int) -> Options:
    """Return one peer's usable model against its model alone. Without a blend, return its
    headline metric over rounds, and precision and recall if it has them."""
    if log.plan.blends and log.plan.has_verdict:
        return usable_options(log, [index])
    rows, headline = _some(log.rows_of(index)), log.headline
    score = _line(headline.title, [[r.t, headline.of(r)] for r in rows], {"color": "#1976d2"})
    bags = [
        _line(name, [[r.t, getattr(r, name)] for r in rows], {"color": colour})
        for name, colour in {"precision": "#009E73", "recall": "#E69F00"}.items()
        if any(getattr(r, name) is not None for r in rows)
    ]
    series, title = [score, *bags], peer_title(log.plan, index)
    legend = [own["name"] for own in series]
    options = _curves(log, title, series, legend, headline)
    if bags and not headline.share:
        shares = {"min": 0, "max": 1, "splitLine": {"show": False}, "axisLabel": {"color": _TEXT}}
        options["yAxis"] = [options["yAxis"], shares]
        options["grid"]["right"] = 36
        for own in bags:
            own["yAxisIndex"] = 1
    return options


def similarity_options(log: FederationLog, index: int) -> Options | None:
    """Return the similarities of a peer's last NAEM and the two Gaussians fitted to them, None
    where its rows tell of none."""
    for row in reversed(log.rows_of(index)):
        told = row.notes.get("similarities")
        values = sorted(_numbers(told.values())) if isinstance(told, dict) else []
        if values:
            break
    else:
        return None
    fitted = row.notes.get("gaussians")
    parts = [_numbers(own) for own in fitted if isinstance(own, list)] if _is_pair(fitted) else []
    gaussians = [own for own in parts if len(own) == 3 and own[1] > 0]
    low, high = values[0], values[-1]
    margin = 0.1 * (high - low) or 0.1
    grid = [low - margin + place * (high - low + 2 * margin) / 120 for place in range(121)]
    series: list[Options] = []
    nearer = "own cluster" if has_planted_groups(log.plan) else "preferred as partners"
    for number, (mean, sigma, weight) in enumerate(gaussians):
        name = (nearer, "others")[number % 2]
        curve = [[x, weight * math.exp(-(((x - mean) / sigma) ** 2) / 2) / sigma] for x in grid]
        series.append(_line(name, curve, {"color": ("#009E73", "#d32f2f")[number % 2]}))
    series.append(
        {
            "type": "scatter",
            "name": "similarity of a peer",
            "symbolSize": 8,
            "itemStyle": {"color": "#1976d2"},
            "data": [[_rounded(s), 0] for s in values],
        }
    )
    options = _curves(
        log, f"similarities of round {row.t}", series, [own["name"] for own in series]
    )
    options["xAxis"] |= {"name": "similarity", "min": grid[0], "max": grid[-1], "minInterval": 0}
    options["xAxis"]["axisLabel"] |= {"showMinLabel": False, "showMaxLabel": False}
    return options


def _is_pair(value: object) -> TypeGuard[list[Any]]:
    return isinstance(value, list) and len(value) == 2


def _numbers(values: Iterable[object]) -> list[float]:
    """Return what of values is a finite number: notes are a peer's, and may hold anything."""
    kept = [v for v in values if isinstance(v, int | float) and abs(v) < 1e9]
    return [float(v) for v in kept]


def _some(items: list[Item]) -> list[Item]:
    """Return about `MOST_POINTS` of the items at most, evenly spread, the last among them."""
    return [*items[: -1 : 1 + len(items) // MOST_POINTS], *items[-1:]]


def _means(log: FederationLog, name: str) -> list[list[float]]:
    return [[t, own[0]] for t, own in log.curve(name, _some(log.rounds)).items()]


def _rounded(value: float | None) -> float | None:
    """Return a number as a tooltip may show it."""
    return value if value is None or isinstance(value, int) else float(f"{value:.5g}")


def _line(name: str, data: list[Any], style: Options) -> Options:
    return {
        "type": "line",
        "name": name,
        "data": [[_rounded(x), _rounded(y)] for x, y in data],
        "showSymbol": False,
        "lineStyle": style,
        "itemStyle": {"color": style["color"]},
    }


def _curves(
    log: FederationLog,
    title: str,
    series: list[Options],
    legend: Sequence[str],
    metric: Headline | None = None,
) -> Options:
    """Return a chart of `series`, whose values are of `metric`; its axis spans the rounds drawn."""
    axis: Options = {"type": "value", "scale": True, "axisLabel": {"color": _TEXT}}
    tooltip: Options = {"trigger": "axis", "confine": True}
    if metric is not None and metric.unitless:
        axis |= {"max": 1}
    if metric is not None and metric.share:
        axis["axisLabel"][":formatter"] = tooltip[":valueFormatter"] = _PERCENT
    drawn = [point[0] for own in series for point in own["data"]]
    return {
        "aria": {"enabled": True},
        "animation": False,
        "title": {"text": title, "textStyle": {"fontSize": 13, "color": _TEXT}},
        "legend": {"data": list(legend), "top": 26, "textStyle": {"color": _TEXT}},
        "grid": {"left": 52 if log.headline.unitless else 72, "right": 16, "top": 58, "bottom": 38},
        "tooltip": tooltip,
        "xAxis": {
            "type": "value",
            "min": min(drawn, default=1),
            "max": max([2, *drawn]),
            "minInterval": 1,
            "name": "round",
            "nameLocation": "middle",
            "nameGap": 22,
            "axisLabel": {"color": _TEXT, "hideOverlap": True},
        },
        "yAxis": axis,
        "series": series,
    }
