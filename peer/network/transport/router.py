"""The router of a node: it checks a request's plan, and hands the request to its handler."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any, TypeVar

from peer.errors import RefusedError
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Reply, Request, Response

RequestT = TypeVar("RequestT", bound=Request[Any])
Handler = Callable[[RequestT], Reply | Response | Awaitable[Reply | Response]]
"""A function or coroutine that returns a request's reply, with its chunks if it has any. It raises
RefusedError to refuse."""


def refuse(request: Request[Any]) -> Reply:
    """Refuse a request that this node never answers."""
    raise RefusedError(Reason.BAD_REQUEST, f"no {request.kind} here")


def refuse_for_now(_: Request[Any]) -> Reply:
    """Refuse a request that this node may answer once it has started."""
    raise RefusedError(Reason.NOT_YET, "starting")


class Router:
    """The handlers of one node, by the class of their request.

    `otherwise` gets the requests that have no handler. `plan` is the digest of the node's plan:
    once it has one, requests that name another are refused.
    """

    def __init__(self, otherwise: Handler[Any] = refuse) -> None:
        self.otherwise = otherwise
        self.plan = ""
        self._routes: dict[type[Request[Any]], tuple[Handler[Any], bool]] = {}

    def add(
        self, kind: type[RequestT], handler: Handler[RequestT], *, any_plan: bool = False
    ) -> None:
        """Let `handler` answer the requests of a class, in place of an earlier handler.

        With `any_plan` the plan is not checked: the sender may not know it yet, or an older one.
        """
        self._routes[kind] = handler, any_plan

    async def answer(self, request: Request[Any]) -> Response:
        """Return the reply to a request, and its chunks. Raises RefusedError."""
        handler, any_plan = self._routes.get(type(request), (self.otherwise, False))
        if self.plan and request.plan != self.plan and not any_plan:
            raise RefusedError(Reason.PLAN_MISMATCH, f"the plan here is {self.plan}")
        result = handler(request)
        if isawaitable(result):
            result = await result
        return result if isinstance(result, tuple) else (result, ())
