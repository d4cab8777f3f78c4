"""The rules of a home router, for nftables: it hides one network behind one address."""

from __future__ import annotations

from typing import Final

from simulations.scenarios.spec.devices import Nat

ROUTER: Final = "192.168.1.1"
BEHIND: Final = "192.168.1.2"
"""Every router has the same network behind it, as real ones do."""


def rules_of(nat: Nat) -> str:
    """Return the rules of a router with the devices `eth0` (outside) and `lan`.

    Port-restricted NAT keeps a connection's port where it can; symmetric NAT draws a new one for
    each. What nobody inside has asked for is dropped, not refused.
    """
    ports = " fully-random" if nat == "symmetric" else ""
    return f"""table ip router {{
        chain out {{ type nat hook postrouting priority srcnat; oifname eth0 masquerade{ports}; }}
        chain own {{ type filter hook input priority 0; iifname eth0 drop; }}
        chain through {{
            type filter hook forward priority 0; policy drop;
            iifname lan accept
            ct state established,related accept
        }}
    }}
    """
