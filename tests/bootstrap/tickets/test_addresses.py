"""Which of its machine's addresses a node writes into tickets."""

import subprocess
import sys

import pytest

from tests.simulations.scenarios.real.test_namespaces import needs_root

LAN = """
ip link add lan type veth peer name other
echo 2 > /proc/sys/net/ipv6/conf/lan/use_tempaddr
ip link set lan up; ip link set other up
ip address add 192.168.7.2/24 dev lan
ip address add 2001:db8:1::2/64 dev lan nodad mngtmpaddr
ip address add 2001:db8:2::2/64 dev lan nodad preferred_lft 0
ip address show lan | grep -q 'global temporary'
"$0" -c 'from bootstrap.tickets.directory import Addresses; print(*Addresses().advertised())'
"""


@needs_root
@pytest.mark.ci
def test_a_ticket_names_no_temporary_or_deprecated_address():
    told = subprocess.check_output(
        ["unshare", "--net", "sh", "-ec", LAN, sys.executable], text=True
    )
    assert sorted(told.split()) == ["192.168.7.2:7700", "[2001:db8:1::2]:7700"]
