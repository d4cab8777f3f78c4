"""A deterministic simulator for the real `Peer` and `BootstrapNode`, with their real time-outs.

`loop`, `network` and `zeromq` stand in for the operating system and libzmq, and `seams` puts them
in place. `world` is a federation that a test scripts. `story` draws such a script from a seed, and
`promises` checks what must hold in every one; `meanwhile` does so during its faults.
"""

from tests.support.clocks import installed

installed()
