"""Records what live peers hand to their sockets, below the audit, and checks it field by field."""

import asyncio
import json
from collections import defaultdict
from contextvars import ContextVar

import aiomqtt
import msgpack
import numpy as np
import safetensors.numpy

from peer.network.reach import calls
from peer.network.security.identity import Signed
from peer.network.transport.channel import Channel

WHO = ContextVar("who", default=None)

_ENVELOPE = "v protocol id sender plan kind reason detail wait"
_PRESENCE = (
    "index target unanswered update updates record peer control data incarnation first_round model "
    "schema_digest proof state status published finished done round topic mean digest size present "
    "standing stage summary leader encoding joined binding is_about_classes "
    "serial epoch position routes after "
    "left_out partners members time ttl number held"
)
_NAMES = (
    "columns classes class_names features ordered far offer names offers totals target centre "
    "scale clip name categories indicator shape text standardised colour"
)
_PROGRESS = (
    "row t cluster precision recall bag_size bag neighbours payload_sent payload_received "
    "wire_sent wire_received exchanges late missing epsilon overall condition notices cause since "
    "fit ending is_outside"
)
STATED = {*f"{_ENVELOPE} {_PRESENCE} {_NAMES} {_PROGRESS}".split()}
"""The fields that what-leaves.md allows under share = "sums", by what they are part of."""
_OPAQUE = {"overall", "members", "routes", "ids"}
"""The verdict over all sites, and the bootstrap node's signed lists of members and addresses."""
_OFFER = {"member", "key", "serial", "steps", "history", "before", "missed", "proof"}
_EDITION = {
    "edition",
    "age",
    "steps",
    "rows",
    "first_rows",
    "dropped",
    "given_up",
    "ids",
    "lacking",
    "is_partial",
}


class Wiretap:
    """`sent` has each peer's messages as (way, frames); a peer's task sets `WHO` first."""

    def __init__(self, monkeypatch):
        self.sent = sent = defaultdict(list)
        send, publish = Channel.send, aiomqtt.Client.publish

        async def tapped_send(channel, frames, *rest, **options):
            if left := await send(channel, frames, *rest, **options):
                is_reply = channel.socket.type == 6  # a ROUTER's first frame is no part of it
                sent[WHO.get()].append(("zmq", [*map(bytes, frames[is_reply:])]))
            return left

        async def tapped_publish(client, topic, payload, **options):
            sent[WHO.get()].append(("mqtt", [payload]))
            await publish(client, topic, payload, **options)

        loop = asyncio.get_running_loop()
        sendall = loop.sock_sendall

        async def tapped_sendall(connection, content):
            sent[WHO.get()].append(("gateway", [content]))
            await sendall(connection, content)

        monkeypatch.setattr(Channel, "send", tapped_send)
        monkeypatch.setattr(aiomqtt.Client, "publish", tapped_publish)
        monkeypatch.setattr(loop, "sock_sendall", tapped_sendall)

    def size(self, who):
        return sum(len(frame) for _, frames in self.sent[who] for frame in frames)

    def unstated(self, who):
        """Return what a peer has sent that is outside the stated list."""
        found = set()
        for way, (header, *chunks) in self.sent[who]:
            if way == "gateway":
                found |= {"a long handshake"} if len(header) > 2 + calls.MAX_FRAME else set()
            elif way == "mqtt" and header:
                found |= _fields(msgpack.unpackb(Signed.unpack(header, limit=2**16).payload))
            elif way == "zmq":
                fields = msgpack.unpackb(header)
                if fields["kind"] == "tell-condition":
                    fields["condition"] = json.loads(fields["condition"])
                found |= _fields(fields) | _content(fields["kind"], b"".join(chunks))
        return found - STATED


def _fields(value):
    """Return the names of all fields that hold anything."""
    if isinstance(value, list):
        return set().union(*map(_fields, value))
    if not isinstance(value, dict):
        return set()
    held = {key: own for key, own in value.items() if _holds(own)}
    return {*held}.union(*(_fields(own) for key, own in held.items() if key not in _OPAQUE))


def _holds(value):
    return any(map(_holds, value.values())) if isinstance(value, dict) else bool(value)


def _content(kind, content):
    if content in (b"", b"!"):
        return set()
    if kind == "posted":
        return _posted(content)
    if kind not in ("shared", "description", "observed"):
        return {f"the content of {kind}"}
    found = set()
    for part in map(json.loads, content.replace(b"\t", b"\n").splitlines()):
        found |= _fields(part)
        # A summary lists a column as name, kind, gaps, moments and categories.
        columns = [own for own in part.get("columns", ()) if isinstance(own, list)]
        if any(any(own[2:4]) or own[4] != sorted(own[4]) for own in columns):
            found.add("a column's figures")
        if isinstance(part.get("target"), list) and part["target"] != [0, 1]:
            found.add("the label's figures")
    return found


def _posted(content):
    """A post is offers, a total, the common models or their edition, or looks like noise."""
    if content.startswith(b'{"member"'):
        return {key for line in content.splitlines() for key in json.loads(line)} - _OFFER
    if content == b"{}" or content.startswith((b'{"edition"', b'{"age"')):
        return _fields(json.loads(content)) - _EDITION
    if b'"common/fit"' in content[:10_000]:
        parts = {name.partition("/")[0] for name in safetensors.numpy.load(content)}
        return parts - {"edition", "common", "paid"}
    if bytes(16) in (content[-16:], content[-48:-32]):  # its masks have cancelled
        return set()
    bits = np.unpackbits(np.frombuffer(content, np.uint8)).reshape(-1, 32)
    # Small numbers have 8 like bits at the top of their words; masked ones do so by chance alone.
    alike = (bits[:, 24:].min(axis=1) == bits[:, 24:].max(axis=1)).sum()
    return {"a sum without masks"} if alike > 3 + len(bits) / 20 else set()
