"""What travels between nodes: messages, vectors, schemas and addresses.

A new message is a `Reply` and a `Request` in `messages.py`. Give every field bounds, since anybody
may send it. The answering side adds a handler by `router.add`. It may be a coroutine, may return
`(reply, chunks)` where the chunks are large raw bytes, and refuses by raising `RefusedError`. The
asking side calls `transport.request`, with `max_payload` if it takes chunks. For both sides, see
`serve` and `consult` in `peer/rounds/live/exchange.py`. If a device sends it, list its kind in
`contents.py`, for the audit.

All nodes of a federation speak one `PROTOCOL`, so nobody asks what another understands. Say a new
thing by a new message, a named field or a new `Reason`, and raise `PROTOCOL` in `fields.py` unless
its present number is still unpublished. Keep `v`, `sender` and `plan` in every header, and the
handshake of `peer/network/reach/calls.py` as it is: by these, `peer/network/transport/versions.py`
names the device that must be upgraded.
"""
