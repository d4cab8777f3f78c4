"""Sites whose only way out is Debian's squid, with a password, to a node on port 443."""

import base64
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from bootstrap.tickets.directory import Addresses, FederationDirectory
from peer.storage.run_directory import METRICS
from peer.storage.runs.rows import read_metrics
from simulations.scenarios.real.namespaces import Namespaces
from tests.simulations.scenarios.real.test_namespaces import needs_root
from tests.support.invited import Terminal, table_plan, write_site

PASSWORD = "correct-horse"
HASHED = "$apr1$KE/pMdjR$SyTkOGHkkWGsOJdWYBRL8/"
"""By `openssl passwd -apr1`."""
CONFIGURATION = """
http_port {host}:3128
auth_param basic program /usr/lib/squid/basic_ncsa_auth {folder}/passwords
acl staff proxy_auth REQUIRED
acl SSL_ports port 443
http_access deny !SSL_ports
http_access allow CONNECT staff
http_access deny all
hosts_file {folder}/hosts
dns_nameservers 127.0.0.1
visible_hostname proxy.test
cache_log {folder}/cache.log
access_log none
pid_filename none
pinger_enable off
shutdown_lifetime 0 seconds
"""


@contextmanager
def squid(made, terminal):
    """Run squid on the bridge. It alone knows the name node.test, and reaches that loopback."""
    with tempfile.TemporaryDirectory() as name:  # squid's user cannot enter pytest's folders
        folder = Path(name)
        log = folder / "cache.log"
        log.touch()
        (folder / "hosts").write_text("127.0.0.1 node.test\n")
        (folder / "passwords").write_text(f"site:{HASHED}\n")
        (folder / "squid.conf").write_text(CONFIGURATION.format(host=made.host, folder=folder))
        for path in (folder, *folder.iterdir()):
            shutil.chown(path, "proxy")
        service = folder.name.replace("_", "")  # names its shared memory
        command = ["squid", "-N", "-n", service, "-f", f"{folder}/squid.conf"]
        with subprocess.Popen(made.command(None, command)) as process:
            try:
                terminal.wait(lambda: process.poll() or "Accepting" in log.read_text())
                assert process.poll() is None, log.read_text()
                yield
            finally:
                process.terminate()


@needs_root
@pytest.mark.ci
@pytest.mark.skipif(not shutil.which("squid"), reason="there is no squid")
def test_sites_join_learn_and_leave_through_squid(tmp_path):
    plan = table_plan(method="random", until="open", pace=0.5, min_peers=2)
    addresses = Addresses(listen="127.0.0.1:443", advertise=("node.test:443",))
    directory = FederationDirectory.found(tmp_path / "fed", plan.to_toml(), addresses)
    sites = ["north", "south"]
    tickets = {site: directory.invite(site, 600).text() for site in sites}
    routers = ["symmetric", "symmetric"]  # so that the sites cannot dial each other
    with Namespaces(2, routers) as made, Terminal(tmp_path) as terminal, squid(made, terminal):

        def start(name, site, *arguments, password=PASSWORD):
            within = partial(made.command, sites.index(site))
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("HTTPS_PROXY", f"http://site:{password}@{made.host}:3128")
                return terminal.start(name, "peer", "--state", site, *arguments, within=within)

        def run(name, *arguments, code=0, **login):
            assert start(name, "north", *arguments, **login).wait(100) == code, terminal.log(name)
            del terminal.running[name]
            return terminal.log(name)

        def has_learned(site):
            rows = read_metrics(tmp_path / site) if (tmp_path / site / METRICS).exists() else []
            return any(row.payload_received and not row.missing for row in rows)

        terminal.start("node", "bootstrap", "--state", "fed", within=partial(made.command, None))
        for seed, site in enumerate(sites):
            data = write_site(tmp_path / f"{site}.csv", seed)
            start(site, site, "--bootstrap", tickets[site], "--data", data)
        terminal.wait(lambda: all(map(has_learned, sites)))
        proxy = f"the proxy {made.host}:3128 (HTTPS_PROXY)"
        assert f"reaching node.test:443 through {proxy}" in terminal.log("north")
        assert run("status", "status").count("relayed") >= len(sites)
        told = run("doctor", "doctor", code=1, password=f"{PASSWORD}-2")
        assert f"{proxy} refuses the user or the password (HTTP 407)" in told
        assert "north has left the federation" in run("leave", "leave", "--yes")
    written = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert PASSWORD.encode() not in written
    assert base64.b64encode(f"site:{PASSWORD}".encode()) not in written
