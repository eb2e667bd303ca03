"""All certificates of a cluster, including its CA, are replaced while clients use it."""

import asyncio
import os
import socket
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path

from tests.support.security.revocation import revocation_list
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TLSFiles, TwistedkvProcess
from twistedkv.client import Client
from twistedkv.errors import KVError


def replace(file: Path, content: bytes) -> None:
    """Replace a file atomically, as tools for certificates do."""
    new = file.with_name(f"{file.name}.new")
    new.write_bytes(content)
    os.replace(new, file)


def accepts(member: ServerProcess, ca: Path, files: TLSFiles) -> bool:
    """Whether both ports of a member accept the certificates in ``files``, and the reverse. Peers use the server's
    pair."""
    return _accepts(member.port, ca, files.client_cert, files.client_key) and _accepts(
        member.peer_port, ca, files.server_cert, files.server_key
    )


def _accepts(port: int, ca: Path, certificate: Path, key: Path) -> bool:
    context = ssl.create_default_context(cafile=str(ca))
    context.load_cert_chain(certificate, key)
    context.set_alpn_protocols(["http/1.1"])
    try:
        with (
            socket.create_connection(("127.0.0.1", port), HANG_S) as plain,
            context.wrap_socket(plain, server_hostname="localhost") as secure,
        ):
            secure.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            return secure.recv(9) == b"HTTP/1.1 "  # with TLS 1.3 a refusal is only seen here
    except OSError:
        return False


class RotationTests(ServerCase):
    def test_everything(self) -> None:
        """First all members trust both CAs, then they get new certificates, and then they stop trusting the old CA. No
        request fails. When a client certificate is revoked, its client is refused, even on an open connection."""
        revoked = self.directory / "revoked.pem"
        revoked.write_bytes(revocation_list())
        cluster = self.cluster_of(*[TwistedkvProcess] * 3, options=("--client-crl-file", str(revoked)))
        cluster.start()
        assert cluster.tls is not None
        asyncio.run(asyncio.wait_for(self._rotate(cluster.members, cluster.tls, revoked), 2 * HANG_S))

    async def _rotate(self, members: list[ServerProcess], used: TLSFiles, revoked: Path) -> None:
        new = TLSFiles.make(self.directory / "new")
        old = TLSFiles.make(self.directory / "old")  # as they were before
        for kept, source in zip(vars_of(old), vars_of(used), strict=True):
            kept.write_bytes(source.read_bytes())

        async def wait(what: str, condition: Callable[[], bool]) -> None:
            await asyncio.to_thread(until, what, condition)

        files = {"ca_file": str(used.ca), "cert_file": str(used.client_cert), "key_file": str(used.client_key)}
        async with Client(*(each.endpoint for each in members), timeout_s=HANG_S, **files) as kv:
            async with RequestLoop(kv.put) as load:
                replace(used.ca, old.ca.read_bytes() + new.ca.read_bytes())
                await wait("both are trusted", lambda: all(accepts(member, old.ca, new) for member in members))
                for target, source in zip(vars_of(used)[1:], vars_of(new)[1:], strict=True):
                    replace(target, source.read_bytes())
                await wait("all have new ones", lambda: all(accepts(member, new.ca, old) for member in members))
                replace(used.ca, new.ca.read_bytes())
                await wait("the old are refused", lambda: not any(accepts(member, new.ca, old) for member in members))
                before = load.done
                await wait("the client goes on", lambda: load.done > before + 10)
            for member in members:  # now the members connect to each other with the new ones, too
                await asyncio.to_thread(member.restart)
            await kv.put("k", "")
            replace(revoked, revocation_list(new.client_cert))
            with self.assertRaises(KVError):
                while True:
                    await kv.get("k")
            self.assertFalse(accepts(members[0], new.ca, new))


def vars_of(files: TLSFiles) -> list[Path]:
    """All files, beginning with the CA."""
    return [files.ca, files.server_cert, files.server_key, files.client_cert, files.client_key]


class RequestLoop:
    """Makes requests one after another during the block. If one fails, the block fails."""

    def __init__(self, put: Callable[[str, str], Awaitable[int]]) -> None:
        self.done = 0
        self._put = put
        self._ending = False

    async def __aenter__(self) -> RequestLoop:
        self._task = asyncio.create_task(self._run())
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._ending = True
        await self._task

    async def _run(self) -> None:
        while not self._ending:
            await self._put("k", str(self.done))
            self.done += 1
            await asyncio.sleep(0.01)  # limits the load; the test waits for conditions
