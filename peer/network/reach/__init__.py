"""Reaching invited devices by their keys: behind NAT, over IPv6, and at addresses that change.

Every node has one TCP port, its `gateway`, which splices members' connections to its own ZeroMQ
sockets. The `dialer` finds a way to a gateway: direct, reversed, or through a `relay`. CURVE stays
end to end. A `beacon` keeps reservations at relays and publishes the node's routes on the `board`.
`overlay` puts these together.
"""
