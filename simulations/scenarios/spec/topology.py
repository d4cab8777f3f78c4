"""The topology: the kinds of graphs that a scenario can name, each a small table.

A graph has the vertices 0 to n - 1, and is the same for a seed. Peers hear of, and may talk to,
their neighbours in it alone. A user's graph may be directed: models then travel along its arrows.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import networkx as nx
from pydantic import Field

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.rng import Purpose, generator
from peer.errors import UserError
from simulations.scenarios.spec.graph_files import read_graph
from simulations.scenarios.spec.links import Quality
from simulations.scenarios.spec.mistakes import MistakeError
from simulations.scenarios.spec.mixing import WEIGHT
from simulations.scenarios.spec.user_graphs import numbered, peer_indices, read_graphml
from simulations.scenarios.spec.values import SpecTable

Probability = Annotated[float, Field(ge=0, le=1)]
_NAMES = "names"
"""The attribute of a file's graph that lists its nodes' names by peer index."""


class Shape(SpecTable):
    """What all kinds have in common."""

    seed: int | None = Field(
        default=None,
        ge=0,
        lt=2**31,
        description="of the draw of the graph; the plan's if not given",
    )
    components: Literal["one", "any"] = Field(
        default="one", description="whether a graph that falls into several parts is a mistake"
    )

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """Return the graph of n peers. Raises MistakeError at ("topology", ...)."""
        raise NotImplementedError


class Complete(Shape):
    """Everybody reaches everybody."""

    kind: Literal["complete"] = "complete"

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """K_n."""
        return _bare(nx.complete_graph(n))


class Ring(Shape):
    """Each peer has the one before and the one after it."""

    kind: Literal["ring"]

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """C_n."""
        return _bare(nx.cycle_graph(n))


class Star(Shape):
    """All reach peer 0, and nobody else."""

    kind: Literal["star"]

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """K_{1,n-1}."""
        return _bare(nx.star_graph(n - 1))


class KRegular(Shape):
    """A random graph whose peers all have `degree` neighbours."""

    kind: Literal["k-regular"]
    degree: int = Field(ge=1, description="neighbours of each peer")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """Uniform over such graphs, asymptotically."""
        _check_degree(self.degree, n)
        if n * self.degree % 2:
            raise MistakeError(
                ("topology", "degree"),
                f"{n} peers cannot have {self.degree} links each: n times degree must be even",
            )
        return _bare(nx.random_regular_graph(self.degree, n, seed=seed))


class ErdosRenyi(Shape):
    """Each two peers are linked with `probability`."""

    kind: Literal["erdos-renyi"]
    probability: Probability = Field(description="of each link")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """G(n, p)."""
        return _bare(nx.fast_gnp_random_graph(n, self.probability, seed=seed))


class WattsStrogatz(Shape):
    """A small world: a ring of `degree` nearest neighbours, each link moved with `probability`."""

    kind: Literal["watts-strogatz"]
    degree: int = Field(ge=2, description="neighbours on the ring, even")
    probability: Probability = Field(description="of a link being moved elsewhere")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """Watts and Strogatz, 1998."""
        _check_degree(self.degree, n)
        if self.degree % 2:
            raise MistakeError(
                ("topology", "degree"), f"{self.degree} is odd; half are on either side"
            )
        return _bare(nx.watts_strogatz_graph(n, self.degree, self.probability, seed=seed))


class BarabasiAlbert(Shape):
    """Few peers have many links: each newcomer links to `links` others, by how many they have."""

    kind: Literal["barabasi-albert"]
    links: int = Field(ge=1, description="links of each newcomer")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """Barabasi and Albert, 1999."""
        if self.links >= n:
            raise MistakeError(("topology", "links"), f"{self.links} are too many for {n} peers")
        return _bare(nx.barabasi_albert_graph(n, self.links, seed=seed))


class Geometric(Shape):
    """Peers at random places of a unit square reach those within `radius`."""

    kind: Literal["geometric"]
    radius: float = Field(gt=0, le=1.5, description="distance that a link spans at most")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """Vertices keep their place as `pos`."""
        return _bare(nx.random_geometric_graph(n, self.radius, seed=seed))


class Clustered(Shape):
    """Sites of neighbouring indices: links are likely inside a site and rare between them."""

    kind: Literal["clustered"]
    sites: int = Field(ge=1, description="number of sites, of about equal size")
    inside: Probability = Field(default=1.0, description="probability of a link inside a site")
    between: Probability = Field(description="probability of a link between sites")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:
        """The planted partition model; peer i is of site i * sites // n, so that sites and the true
        clusters (i mod K) cross."""
        if self.sites > n:
            raise MistakeError(("topology", "sites"), f"{self.sites} are too many for {n} peers")
        sizes = [0] * self.sites
        for i in range(n):
            sizes[i * self.sites // n] += 1
        rates = [
            [self.inside if a == b else self.between for b in range(self.sites)]
            for a in range(self.sites)
        ]
        graph = nx.stochastic_block_model(sizes, rates, seed=seed)
        return _bare(graph)


class Hierarchical(Shape):
    """A tree from peer 0 down: each peer reaches the one above it, those below, its siblings."""

    kind: Literal["hierarchical"]
    branching: int = Field(ge=1, description="peers below each")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """Parent of i: (i - 1) // branching."""
        above = [(i - 1) // self.branching for i in range(n)]
        graph: nx.Graph[int] = nx.empty_graph(n)
        graph.add_edges_from((i, above[i]) for i in range(1, n))
        graph.add_edges_from(
            (i, j)
            for i in range(1, n)
            for j in range(i + 1, min(n, i + self.branching))
            if above[i] == above[j]
        )
        return graph


class EdgeValues(Quality):
    """What a list of edges may say of one."""

    weight: float | None = Field(
        default=None,
        exclude_if=lambda weight: weight is None,  # so that scenarios without it keep their digest
        description="mixing weight",
    )


class Edges(Shape):
    """The links themselves, here or in a file."""

    kind: Literal["edges"]
    edges: list[tuple[int, int, EdgeValues] | tuple[int, int]] | None = Field(
        default=None,
        description="pairs of peers, with their latency, bandwidth, loss and `weight` if wanted",
    )
    directed: bool = Field(
        default=False,
        exclude_if=lambda directed: not directed,  # so that undirected scenarios keep their digest
        description="whether models travel only from the first of a pair to the second",
    )
    file: Path | None = Field(
        default=None,
        description="edge list, adjacency list, GML, GraphML, or a matrix as text or .npy",
    )

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """Exactly these."""
        if (self.edges is None) == (self.file is None):
            raise MistakeError(("topology",), "edges needs either edges = [[0, 1], ...] or a file")
        if self.file is not None:
            return _of_file(self.file, n, partial(read_graph, n=n, directed=self.directed))
        graph: nx.Graph[int] = nx.DiGraph() if self.directed else nx.Graph()
        for edge in self.edges or ():
            values = edge[2].model_dump(exclude_none=True) if len(edge) == 3 else {}
            graph.add_edge(edge[0], edge[1], **values)
        for vertex in graph:
            if not 0 <= vertex < n:
                problem = f"there is no peer {vertex}: the last is {n - 1}"
                raise MistakeError(("topology", "edges"), problem)
        return numbered(graph, {i: i for i in range(n)}, "topology", strict=False)


class GraphML(Shape):
    """A graph of a GraphML file; its vertices are peers 0, 1, ... by name if those are the
    indices, else in the file's order."""

    kind: Literal["graphml"]
    file: Path = Field(description="GraphML file")

    def edges_of(self, n: int, seed: int) -> nx.Graph[int]:  # noqa: ARG002
        """With its directions, its edges' `Quality` and its vertices' clusters."""
        return _of_file(self.file, n, partial(read_graphml, n=n))


Fixed = (
    Complete
    | Ring
    | Star
    | KRegular
    | ErdosRenyi
    | WattsStrogatz
    | BarabasiAlbert
    | Geometric
    | Clustered
    | Hierarchical
    | Edges
    | GraphML
)


class GraphSequence(Shape):
    """A topology that changes: each round has the next graph, and the first follows the last."""

    kind: Literal["sequence"]
    graphs: list[Annotated[Fixed, Field(discriminator="kind")]] = Field(
        min_length=1, description="tables of the other kinds; only their union must be connected"
    )

    def graphs_of(self, n: int, seed: int) -> list[nx.Graph[int]]:
        """Return the graphs, which are all directed if one is. Raises MistakeError."""
        graphs = []
        seeds = generator(seed, Purpose.TOPOLOGY).integers(2**31, size=len(self.graphs)).tolist()
        for place, shape in enumerate(self.graphs):
            try:
                graphs.append(shape.edges_of(n, seeds[place] if shape.seed is None else shape.seed))
            except MistakeError as mistake:
                key = ("topology", "graphs", place, *mistake.key[1:])
                raise MistakeError(key, mistake.message, mistake.hint) from None
        if len({graph.graph[_NAMES] for graph in graphs if _NAMES in graph.graph}) > 1:
            raise MistakeError(
                ("topology", "graphs"),
                "the files do not have the same nodes in the same order",
                "name every peer in each file, or number them from 0",
            )
        if any(graph.is_directed() for graph in graphs):
            return [graph.to_directed() for graph in graphs]
        return graphs


Topology = Annotated[Fixed | GraphSequence, Field(discriminator="kind")]

KINDS: tuple[type[Shape], ...] = (*get_args(Fixed), GraphSequence)


def build_graphs(topology: Shape, n: int, seed: int) -> list[nx.Graph[int]]:
    """Return the graphs that the rounds have in turn: one, unless the topology is a sequence.

    Their union is connected unless `components` says otherwise. `seed` counts where the topology
    has none of its own. Raises MistakeError.
    """
    seed = seed if topology.seed is None else topology.seed
    if isinstance(topology, GraphSequence):
        graphs = topology.graphs_of(n, seed)
    else:
        graphs = [topology.edges_of(n, seed)]
    graph = united(graphs)
    parts = sorted(map(len, nx.connected_components(_undirected(graph))), reverse=True)
    if len(parts) > 1 and topology.components == "one":
        alone = parts.count(1)
        raise MistakeError(
            ("topology",),
            f"the graph falls into {len(parts)} parts of {_some(parts)} peers"
            + (f"; {alone} can reach nobody" if alone else ""),
            'give it more links or another seed, or say components = "any"',
        )
    return graphs


def united(graphs: Sequence[nx.Graph[int]]) -> nx.Graph[int]:
    """Return the first graph's nodes with the edges of all. An edge has one `Quality` in a run."""
    if len(graphs) == 1:
        return graphs[0]
    union: nx.Graph[int] = nx.create_empty_copy(graphs[0])
    for graph in graphs:
        union.add_edges_from(graph.edges)
        for i, j, data in graph.edges(data=True):
            for name in data.keys() - {WEIGHT}:
                if union.edges[i, j].setdefault(name, data[name]) != data[name]:
                    warn_once(
                        f"an edge keeps the {name} of the first graph that gives one; the event "
                        "change-edge changes it"
                    )
    return union


def _of_file(file: Path, n: int, read: Callable[[Path], nx.Graph[Any]]) -> nx.Graph[int]:
    """Return the graph of n peers that `read` finds in a file. Raises MistakeError."""
    key = ("topology", "file")
    try:
        given = read(file)
    except UserError as error:
        raise MistakeError(key, error.message, error.hint) from None
    if len(given) != n:
        raise MistakeError(key, f"{file} has {len(given)} vertices for {n} peers")
    indices = peer_indices(given.nodes)
    graph = numbered(given, indices, file.name, strict=False)
    graph.graph[_NAMES] = tuple(map(str, sorted(indices, key=indices.__getitem__)))
    return graph


def describe_topology(graphs: Sequence[nx.Graph[int]]) -> str:
    """Return a few lines about a topology's graphs, and about the peers' names in its file."""
    text = describe_graph(united(graphs))
    if len(graphs) > 1:
        text = f"{len(graphs)} graphs in turn, which together have\n{text}"
    names = graphs[0].graph.get(_NAMES, ())
    if any(name != str(index) for index, name in enumerate(names)):
        text += f"\nPeers 0 to {len(names) - 1} are the file's {shown(names)}"
    return text


def labels_of(graphs: Sequence[nx.Graph[int]]) -> Sequence[Hashable]:
    """Return the peers' names in a topology's file, or else their indices."""
    named = (graph.graph[_NAMES] for graph in graphs if _NAMES in graph.graph)
    return next(named, range(len(graphs[0])))


def describe_graph(graph: nx.Graph[int]) -> str:
    """Return one line about a graph: links, degrees, whether it is connected."""
    degrees = [len(sources_of(graph, i)) for i in graph]
    parts = nx.number_connected_components(_undirected(graph))
    span = " to ".join(map(str, sorted({min(degrees), max(degrees)})))
    links = "arrows" if graph.is_directed() else "links"
    return (
        f"{len(graph)} peers, {graph.number_of_edges()} {links}, "
        f"{span} {'into ' * graph.is_directed()}a peer, "
        + ("connected" if parts == 1 else f"in {parts} parts")
    )


def sources_of(graph: nx.Graph[int], i: int) -> Collection[int]:
    """Return the peers whose models peer i may take."""
    return graph.pred[i] if isinstance(graph, nx.DiGraph) else graph.adj[i]


def has_one_way_edges(graph: nx.Graph[int]) -> bool:
    """Tell whether some arrow has none back."""
    return graph.is_directed() and not all(graph.has_edge(j, i) for i, j in graph.edges)


def _undirected(graph: nx.Graph[int]) -> nx.Graph[int]:
    return graph.to_undirected(as_view=True) if graph.is_directed() else graph


def _some(sizes: list[int]) -> str:
    shown = ", ".join(map(str, sizes[:4]))
    return shown + (", ..." if len(sizes) > 4 else "")


def _bare(graph: nx.Graph[Any]) -> nx.Graph[int]:
    """Return a generated graph with nothing beside its links but places, where it has them."""
    bare: nx.Graph[int] = nx.Graph()
    bare.add_nodes_from(
        (int(i), {k: v for k, v in data.items() if k == "pos"})
        for i, data in graph.nodes(data=True)
    )
    bare.add_edges_from(graph.edges)
    return bare


def _check_degree(degree: int, n: int) -> None:
    if degree >= n:
        raise MistakeError(
            ("topology", "degree"), f"{degree} is too many: {n} peers have {n - 1} others"
        )
