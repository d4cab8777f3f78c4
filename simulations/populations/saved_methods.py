"""A central method between two rounds as plain values, for the checkpoint of a simulation."""

from __future__ import annotations

from bootstrap.methods.cfl.tree import Edge, Node, ParameterTree
from bootstrap.methods.exchanges import ClusterRounds, Method, ModelRounds
from peer.plan import Plan
from simulations.populations.lockstep import Saved


def saved_method(method: Method) -> Saved:
    """Return the models, the peers' places, and what rounding has left out."""
    models = method.models()
    saved: Saved = {"places": method.places, "rounded": method.rounded.saved(models)}
    if not isinstance(method, ClusterRounds):
        return saved | {"draw": method.draw, "models": [*models.values()]}
    return saved | {"nodes": [*map(_saved_node, method.server.tree.nodes)]}


def restored_method(plan: Plan, trainable: int, t: int, saved: Saved) -> Method:
    """Return the method that was `saved` after round t, for models with `trainable` weights."""
    method: ModelRounds | ClusterRounds
    if plan.traits.sends_updates:
        tree = ParameterTree(trainable, [*map(_node_of, saved["nodes"])], saved["places"])
        method = ClusterRounds(plan, tree, t)
    else:
        method = ModelRounds(plan, trainable)
        method.restore(t, saved["draw"], saved["places"], saved["models"])
    method.rounded.restore(saved["rounded"], method.models())
    return method


def _saved_node(node: Node) -> Saved:
    edge = None if node.edge is None else vars(node.edge)
    return vars(node) | {"edge": edge}


def _node_of(saved: Saved) -> Node:
    node = Node(**saved)
    if saved["edge"] is not None:
        node.edge = Edge(**saved["edge"])
    return node
