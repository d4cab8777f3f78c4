"""The live drivers of a round: among peers by gossip, or led by a coordinator.

A pull, by which a peer fetches a neighbour's model, takes this way:

1. `round_of` in `peer/rounds/program.py` yields the step `Pull`. Its driver here is `GossipRounds`
   in `gossip.py`.
2. `pull` in `exchange.py` sends the message of the same name by `Transport` in
   `peer/network/transport/transport.py`.
3. At the neighbour, `Server` in `peer/network/transport/server.py` decodes it. `Router` in
   `peer/network/transport/router.py` refuses it if the sender has another plan, and otherwise calls
   `_answer_pull` in `exchange.py`.
4. `pull` checks the size, round and norm of the `Model` that comes back. In the later step `Mix`,
   `LocalWork` in `peer/rounds/local_work.py` averages it with the peer's own.
"""
