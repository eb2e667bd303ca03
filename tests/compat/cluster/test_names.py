"""Connections are allowed or refused by the names in certificates and by revocation lists, as with etcd's programs."""

import contextlib
import socket
import ssl
import subprocess
import sys

from tests.support.etcd import etcd_binary
from tests.support.security.certificates import authority, signed_pair
from tests.support.security.revocation import revocation_list
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import start_together
from tests.support.servers.launchers.processes import (
    HANG_S,
    EtcdProcess,
    ServerProcess,
    TLSFiles,
    TwistedkvProcess,
    free_ports,
)
from twistedkv.app.pki.files.directory import KeyPairFiles

# The HTTP/2 preface, with an empty SETTINGS frame.
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(3) + b"\x04" + bytes(5)


class MinimalFiles(TLSFiles):
    """Certificates without the optional extensions. Go accepts them, but Python by default does not."""

    def client_context(self, *protocols: str) -> ssl.SSLContext:
        context = super().client_context(*protocols)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context


class SeparatePorts(ServerProcess):
    """A server with a port for gRPC, and one for HTTP."""

    http_port = 0

    def _shared_options(self) -> list[str]:
        if not self.http_port:
            (self.http_port,) = free_ports(1)
        return [*super()._shared_options(), f"--listen-client-http-urls=https://127.0.0.1:{self.http_port}"]

    def _healthy(self) -> bool:
        grpc_port, self.port = self.port, self.http_port
        try:
            return super()._healthy()
        finally:
            self.port = grpc_port


class SeparateEtcd(SeparatePorts, EtcdProcess):
    """etcd."""


class SeparateTwistedkv(SeparatePorts, TwistedkvProcess):
    """twistedkv."""


class CertificateNamesTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.root = authority(self.directory / "root")

    def test_same_clients_are_accepted(self) -> None:
        """Both servers accept the same clients."""
        own = signed_pair(self.root, self.directory / "own", "a.example.com", "127.0.0.1", "localhost")
        inter = authority(self.directory / "inter", self.root)
        revoked = signed_pair(inter, self.directory / "revoked", "a.example.com")
        revoked.certificate.write_bytes(revoked.certificate.read_bytes() + inter.certificate.read_bytes())
        crl = self.directory / "crl"
        crl.write_bytes(revocation_list(inter.certificate))
        files = MinimalFiles(self.root.certificate, own.certificate, own.key, own.certificate, own.key)
        options = ("--client-cert-allowed-hostname=a.example.com", f"--client-crl-file={crl}")
        servers = [kind(self.directory / kind.label, files, options) for kind in (EtcdProcess, TwistedkvProcess)]
        for server in servers:
            self.addCleanup(server.kill9)
        start_together(servers)
        clients = {
            name: signed_pair(self.root, self.directory / f"client{number}", *name.split())
            for number, name in enumerate(
                ("A.example.COM", "*.example.com", "a.example.com.", "b.example.com", "* a.example.com", "")
            )
        }
        etcd, ours = (
            [name for name, pair in {**clients, "revoked": revoked}.items() if self.is_served(server.port, pair)]
            for server in servers
        )
        self.assertEqual(etcd, ["A.example.COM", "*.example.com", "* a.example.com"])
        self.assertEqual(ours, etcd)

    def test_separate_ports(self) -> None:
        """A revoked client is refused on the port for HTTP and on that for gRPC (GHSA-3wh4-j44w-pg92)."""
        own, revoked = (
            signed_pair(self.root, self.directory / name, "127.0.0.1", "localhost") for name in ("own", "revoked")
        )
        crl = self.directory / "crl"
        crl.write_bytes(revocation_list(revoked.certificate))
        files = MinimalFiles(self.root.certificate, own.certificate, own.key, own.certificate, own.key)
        servers = [
            kind(self.directory / kind.label, files, (f"--client-crl-file={crl}",))
            for kind in (SeparateEtcd, SeparateTwistedkv)
        ]
        for server in servers:
            self.addCleanup(server.kill9)
        start_together(servers)
        for server in servers:
            for pair, is_served in ((own, True), (revoked, False)):
                self.assertIs(self.is_served(server.http_port, pair), is_served, server.label)
                self.assertIs(self.is_served(server.port, pair, "h2"), is_served, server.label)

    def is_served(self, port: int, pair: KeyPairFiles, protocol: str = "http/1.1") -> bool:
        files = MinimalFiles(self.root.certificate, pair.certificate, pair.key, pair.certificate, pair.key)
        context = files.client_context(protocol)
        with (
            contextlib.suppress(ConnectionError, ssl.SSLError),
            socket.create_connection(("127.0.0.1", port), HANG_S) as plain,
            context.wrap_socket(plain, server_hostname="localhost") as connection,
        ):
            if protocol == "h2":
                connection.sendall(PREFACE)
                return connection.recv(9)[3:4] == b"\x04"  # its SETTINGS
            connection.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
            return connection.recv(100).startswith(b"HTTP/1.1 200")
        return False

    def test_servers(self) -> None:
        """etcdctl and twistedkvctl accept the same servers."""
        etcdctl = (str(etcd_binary("etcdctl")),)
        ours = (sys.executable, "-c", "from twistedkv.cli.main import run; run()")
        for number, (names, host, accepted) in enumerate(
            (
                (("localhost",), "localhost", True),
                (("127.0.0.1",), "127.0.0.1", True),
                (("127.0.0.1",), "localhost", False),
                (("localhost",), "127.0.0.1", False),
                ((), "localhost", False),
            )
        ):
            pair = signed_pair(self.root, self.directory / f"server{number}", *names, common_name=host)
            for command in (etcdctl, ours):
                self.assertIs(self.accepts(command, pair, host), accepted, (names, host, command[0]))

    def accepts(self, command: tuple[str, ...], pair: KeyPairFiles, host: str) -> bool:
        """Whether a command accepts a server at this host that has this certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pair.certificate, pair.key)
        context.set_alpn_protocols(["h2"])
        context.maximum_version = ssl.TLSVersion.TLSv1_2  # the handshake only ends when the client has accepted it
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(HANG_S)
            endpoint = f"https://{host}:{listener.getsockname()[1]}"
            options = (f"--endpoints={endpoint}", f"--cacert={self.root.certificate}")
            process = subprocess.Popen([*command, *options, "get", "k"], stderr=subprocess.DEVNULL)
            try:
                plain, _ = listener.accept()
                plain.settimeout(HANG_S)
                with plain, context.wrap_socket(plain, server_side=True):
                    return True
            except ssl.SSLError:
                return False
            finally:
                process.kill()
                process.wait()
