"""Devices and the doctor behind a proxy on loopback, which alone knows the name of the node."""

import asyncio
import base64
import socket
import traceback
from contextlib import closing, suppress

import pytest

from panmesh import PeerSettings
from peer.errors import OtherNodeError, ProxyError, UnreachableError
from peer.network.reach import calls, proxy_memory
from peer.network.reach.calls import Verb
from peer.network.reach.proxy import Proxy, is_exempt, proxy_variable
from peer.network.security.member_list import ticket_key
from peer.network.wire.address import HostPort, parse_address
from peer.runtime.health import diagnosis
from tests.support.invited import federation

NODE = HostPort("node.test", 443)
SECRET = "hunter2"
LOGIN = f"north:{SECRET}"
ESTABLISHED = b"HTTP/1.1 200 Connection established\r\nVia: test\r\n\r\n"


class Site:
    """A ticket, a name server, and a proxy of both protocols that leads to the ticket's node."""

    def __init__(self, made):
        self.ticket = made.directory.invite("north", 600)
        self.settings = PeerSettings(
            bootstrap=[self.ticket.text()], state=made.folder / "north", listen="127.0.0.1:0"
        )
        self.login = LOGIN.encode()
        self.answer = None  # given to everybody, in place of a connection
        self.is_in_pieces = False
        self.visits = 0
        self.targets = []
        self.looked_up = []
        self.tasks = calls.Tasks()

    async def look_up(self, host, *_, **__):
        self.looked_up.append(host)
        await asyncio.sleep({"slow.test": 2 * calls.DIRECT_LEAD, "silent.test": 3600}.get(host, 0))
        if host == NODE.host:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]

    def named(self, host):
        return HostPort(host, self.ticket.addresses[0].port)

    async def ask(self, address=NODE, verb=Verb.CHECK):
        key = ticket_key(self.ticket.secret)
        return (await calls.ask(key, self.ticket.node, [address], verb))[0]

    async def last_finding(self):
        findings, _ = await diagnosis.check_network(self.settings)
        assert SECRET not in repr(findings)
        return findings[-1]

    async def serve(self, reader, writer):
        self.visits += 1
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            if self.answer is not None:
                writer.write(self.answer)
                await reader.read()
                return
            handshake = self.socks if await reader.readexactly(1) == b"\5" else self.http
            if success := await handshake(reader, writer):
                await self.carry(reader, writer, success)

    async def http(self, reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        if b"Proxy-Authorization: Basic %b\r\n" % base64.b64encode(self.login) not in request:
            writer.write(b"HTTP/1.1 407 Not %b\r\n\r\n" % self.login)
            return None
        self.targets.append(parse_address(request.split()[1].decode()))
        return ESTABLISHED

    async def socks(self, reader, writer):
        async def counted():
            return await reader.readexactly(ord(await reader.readexactly(1)))

        writer.write(b"\5\2" if 2 in await counted() else b"\5\xff")
        await reader.readexactly(1)
        is_known = await counted() + b":" + await counted() == self.login
        writer.write(b"\1\0" if is_known else b"\1\1")
        await reader.readexactly(4)
        host = (await counted()).decode()
        self.targets.append(HostPort(host, int.from_bytes(await reader.readexactly(2))))
        return b"\5\0\0\1" + bytes(6)

    async def carry(self, reader, writer, success):
        async def copy(source, sink):
            with closing(sink), suppress(OSError):
                while content := await source.read(65_536):
                    sink.write(content)

        from_node, to_node = await asyncio.open_connection(*self.ticket.addresses[0])
        with closing(to_node):
            first = success + await from_node.read(100)
            size = 7 if self.is_in_pieces else len(first)
            for start in range(0, len(first), size):
                writer.write(first[start : start + size])
                await asyncio.sleep(0.001)
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))


@pytest.fixture
async def site(tmp_path, monkeypatch, caplog):
    caplog.set_level("DEBUG")
    async with federation(tmp_path) as made:
        site = Site(made)
        server = await asyncio.start_server(
            lambda *streams: site.tasks.start(site.serve(*streams)), "127.0.0.1", 0
        )
        site.proxy = f"proxy.test:{server.sockets[0].getsockname()[1]}"
        monkeypatch.setenv("HTTPS_PROXY", f"http://{LOGIN}@{site.proxy}")
        monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", site.look_up)
        monkeypatch.setattr(calls, "proxy_memory", proxy_memory.ProxyMemory())
        monkeypatch.setattr(diagnosis, "node_addresses", lambda *_: [NODE])
        with closing(server):
            yield site
        await site.tasks.close()
    assert not [record for record in caplog.get_records("call") if SECRET in record.getMessage()]


@pytest.mark.parametrize("is_in_pieces", [False, True])
@pytest.mark.parametrize("scheme", ["http://", "", "socks5://", "SOCKS5H://"])
async def test_a_greeting_may_come_with_the_answer_of_the_proxy(
    site, monkeypatch, scheme, is_in_pieces
):
    monkeypatch.setenv("HTTPS_PROXY", f"{scheme}{LOGIN}@{site.proxy}/")
    site.is_in_pieces = is_in_pieces
    assert await site.ask() == "north"
    assert site.targets == [NODE]
    found = await site.last_finding()
    assert found.level == "ok"
    assert f"through the proxy {site.proxy} (HTTPS_PROXY)" in found.text


@pytest.mark.parametrize("written", ["AD\\me:1/#?@:[ ä€", "AD%5Cme:1%2F%23%3F%40%3A%5B%20%C3%A4€"])
async def test_a_login_may_have_any_characters(site, monkeypatch, written):
    monkeypatch.setenv("HTTPS_PROXY", f"http://{written}@{site.proxy}")
    site.login = "AD\\me:1/#?@:[ ä€".encode()
    assert await site.ask() == "north"


HTTP = f"http://{LOGIN}@{{proxy}}"
SOCKS = f"socks5://{LOGIN}@{{proxy}}"
FAULTS = {
    "asks for a password (HTTP 407)": ("http://{proxy}", None),
    "refuses the user or the password (HTTP 407)": (HTTP.replace("north", "south"), None),
    "asks for a password (SOCKS5)": ("socks5://{proxy}", None),
    "refuses the user or the password (SOCKS5)": (SOCKS.replace("north", "south"), None),
    "forbids node.test:443 (HTTP 403)": (HTTP, b"HTTP/1.0 403 Forbidden\n\n"),
    "forbids node.test:443 (SOCKS5 reply 2)": (SOCKS, b"\5\0\5\2\0"),
    "cannot reach node.test:443 (HTTP 503)": (HTTP, b"HTTP/1.1 503 Down\r\n\r\n"),
    "it may inspect TLS": (HTTP, ESTABLISHED),
    "no node greets through it": (HTTP, ESTABLISHED + b"HTTP/1.1 400 Bad Request\r\n\r\n"),
    "does not connect to node.test:443 in time": (HTTP, b""),
    "gives no answer in HTTP": (HTTP, b"HTTP/1.1 200 " + 20_000 * b"x"),
    "gives no answer in SOCKS5": (SOCKS, ESTABLISHED),
    "is out of reach": (f"http://{LOGIN}@{{dead}}", None),
    "neither http:// nor socks5://": (HTTP.replace("http", "https"), None),
    "no valid host and port": (f"http://{LOGIN}", None),
    "a login that cannot be sent": (SOCKS.replace("north", "süd"), None),
    "name with a colon": (HTTP.replace("north", "a%3Ab"), None),
}
"""The variable and the proxy's answer, by the cause that must be named."""


@pytest.mark.parametrize("cause", FAULTS)
async def test_a_fault_is_named_and_spoils_no_direct_connection(site, monkeypatch, cause):
    monkeypatch.setattr(calls, "PATIENCE", 0.4)
    monkeypatch.setattr(calls, "DIRECT_LEAD", 0.02)
    value, site.answer = FAULTS[cause]
    with socket.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        value = value.format(proxy=site.proxy, dead=HostPort(*dead.getsockname()))
        monkeypatch.setenv("HTTPS_PROXY", value)
        with pytest.raises(ProxyError, match=r"has no address .*, and .*HTTPS_PROXY") as caught:
            await site.ask()
        assert SECRET not in "".join(traceback.format_exception(caught.value))
        found = await site.last_finding()
        assert cause in found.text
        assert (found.level, found.hint) == ("failed", caught.value.hint)
        assert await site.ask(site.named("slow.test")) == "north"


async def test_the_proxy_is_not_asked_without_need_or_leave(site, monkeypatch):
    monkeypatch.setattr(calls, "DIRECT_LEAD", 60)
    assert await site.ask(site.named("near.test")) == "north"
    for verb in (Verb.DIAL_BACK, Verb.ECHO):
        with pytest.raises(UnreachableError, match="has no address"):
            await site.ask(verb=verb)
    monkeypatch.setenv("no_proxy", ".test")
    assert "NO_PROXY keeps this device from using HTTPS_PROXY" in (await site.last_finding()).hint
    monkeypatch.delenv("HTTPS_PROXY")
    assert "behind a web proxy, set HTTPS_PROXY=" in (await site.last_finding()).hint
    assert site.visits == 0


async def test_the_doctor_only_warns_of_a_malformed_variable_that_is_not_needed(site, monkeypatch):
    monkeypatch.setattr(diagnosis, "node_addresses", lambda _, known: known)
    monkeypatch.setenv("HTTPS_PROXY", LOGIN)
    assert (await site.last_finding())[:2] == ("proxy", "warning")


async def test_a_proxy_cannot_lead_to_another_node(site):
    with pytest.raises(OtherNodeError, match="another key"):
        await calls.ask(ticket_key(site.ticket.secret), "0" * 32, [NODE], Verb.CHECK)


@pytest.mark.parametrize(("seconds", "look_ups"), [(600, 1), (0, 3)])
async def test_a_needed_proxy_goes_first_for_a_while(site, monkeypatch, seconds, look_ups):
    monkeypatch.setattr(proxy_memory, "PREFERRED", seconds)
    monkeypatch.setattr(calls, "PROXY_LEAD", 60)
    for _ in range(3):
        assert await site.ask(site.named("silent.test")) == "north"
    assert site.looked_up.count("silent.test") == look_ups


async def test_a_proxy_that_goes_first_and_falls_silent_gives_way(site, monkeypatch):
    address = site.named("near.test")
    calls.proxy_memory.note_passage(site.ticket.node, Proxy.of("HTTPS_PROXY"), address)
    site.answer = b""
    assert await site.ask(address) == "north"
    assert (site.visits, calls.proxy_memory.passages) == (1, {})


@pytest.mark.parametrize(
    ("code", "seconds", "visits"), [(407, 60, 1), (403, 60, 2), (407, 0, 4), (503, 60, 4)]
)
async def test_a_refused_request_is_not_repeated_at_once(site, monkeypatch, code, seconds, visits):
    monkeypatch.setattr(proxy_memory, "REFUSED", seconds)
    site.answer = b"HTTP/1.1 %d No\r\n\r\n" % code
    for port in (443, 7700, 443, 7700):
        with pytest.raises(ProxyError, match=f"HTTP {code}"):
            await site.ask(NODE._replace(port=port))
    assert site.visits == visits


def test_the_variables_count_in_the_order_of_curl(monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "proxy.test")
    monkeypatch.setenv("https_proxy", "")
    assert proxy_variable() is None
    for name in ("ALL_PROXY", "all_proxy", "HTTPS_PROXY", "https_proxy"):
        monkeypatch.setenv(name, f"socks5://{LOGIN}@[::1]")
        assert proxy_variable() == name
        assert Proxy.of(name).address == ("::1", 1080)
        assert SECRET not in repr(Proxy.of(name))


@pytest.mark.parametrize(
    ("listed", "exempt", "proxied"),
    [
        ("", "localhost 127.0.0.2 [::1]", "node.test"),
        ("a.test,*", "node.test 192.0.2.1", ""),
        ("A.test, .b.test *.c.test,,.", "a.test x.A.test. b.test x.c.test", "aa.test a.test.x"),
        ("a.test:443,192.0.2.1:443", "a.test 192.0.2.1", "a.test:7700 192.0.2.1:7700"),
        ("192.0.2.0/25,2.200,1/x", "192.0.2.1", "192.0.2.200 [2001:db8::1] a.test"),
        ("2001:db8::443,[2001:db8::2]:443", "[2001:db8::443] [2001:db8::2]", "[2001:db8::3]"),
    ],
)
def test_no_proxy_lists_domains_networks_and_ports(monkeypatch, listed, exempt, proxied):
    monkeypatch.setenv("NO_PROXY", listed)
    hosts = f"{exempt} {proxied}".split()
    found = [host for host in hosts if is_exempt(parse_address(host, default_port=443))]
    assert found == exempt.split()
