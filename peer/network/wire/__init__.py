"""What travels between nodes: messages, vectors, schemas and addresses.

A new message is a `Reply` and a `Request` in `messages.py`. Give every field bounds, since anybody
may send it. The answering side adds a handler by `router.add`. It may be a coroutine, may return
`(reply, chunks)` where the chunks are large raw bytes, and refuses by raising `RefusedError`. The
asking side calls `transport.request`, with `max_payload` if it takes chunks. For both sides, see
`serve` and `consult` in `peer/rounds/live/exchange.py`.
"""
