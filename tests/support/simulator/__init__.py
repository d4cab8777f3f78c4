"""A deterministic simulator for the real `Peer` and `BootstrapNode`, with their real time-outs.

`loop`, `network` and `zeromq` stand in for the operating system and libzmq, and `seams` puts them
in place. `world` is a federation that a test scripts. `story` draws such a script from a seed, and
`promises` checks what must hold in every one; `meanwhile` does so during its faults.

- For sites on several hosts with faults, use `World` in `world.py`, as `tests/stories/` does.
- For many sites, or hosts that share a slow processor, use `crowd` and `Processor`, as
  `tests/stories/test_overload.py` does.
- For asynchronous code on 127.0.0.1, put `pytest.mark.simulated` on the test or its module. A
  command runs there by `await asyncio.to_thread(CliRunner().invoke, app, flags)`.
- For what a whole run learns and stores, use `run` in `tests/support/hosted.py`, or `federate` in
  `tests/support/bootstrapped.py`.

The simulator encrypts nothing, and has neither threads nor limits on queues. Tests of CURVE,
ZeroMQ's queues, MQTT, signals and races between threads need the real thing. In a simulated module,
mark them with `pytest.mark.real("the reason")`.
"""

from tests.support.clocks import installed

installed()
