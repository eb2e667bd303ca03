"""A member with certificates that it has created itself: what its clients and other local users can access."""

import http.client
import ssl
from contextlib import closing

from tests.support.security.privacy import open_to_others, umask
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.processes import HANG_S

_PEER_PATHS = (
    ("GET", "/members"),
    ("GET", "/version"),
    ("GET", "/raft/stream/msgapp/1"),
    ("GET", "/members/hashkv"),
    ("POST", "/raft"),
    ("POST", "/raft/snapshot"),
    ("POST", "/leases"),
    ("POST", "/members/promote/1"),
)


class OwnCertificatesTests(ServerCase):
    def setUp(self) -> None:
        super().setUp()
        self.server = OwnCertificatesProcess(self.directory)
        self.addCleanup(self.server.kill9)
        with umask(0):
            self.server.data.mkdir(mode=0o755)
            self.server.start()

    def ask(self, role: str, method: str, path: str) -> int | None:
        """Send a request to the peer port with this certificate. Returns the status, or None if there is no
        response."""
        pki = self.server.pki
        context = ssl.create_default_context(cafile=str(pki / "ca.crt"))
        context.load_cert_chain(pki / f"{role}.crt", pki / f"{role}.key")
        connection = http.client.HTTPSConnection("127.0.0.1", self.server.peer_port, timeout=HANG_S, context=context)
        with closing(connection):
            try:
                connection.request(method, path)
                return connection.getresponse().status
            except ssl.SSLError, ConnectionError:
                return None

    def test_who_is_let_in(self) -> None:
        """The peer port accepts peers but not clients, though the same CA signed both certificates. Client URLs that
        only differ in their scheme share one port."""
        self.assertEqual(self.ask("peer", "GET", "/members"), 200)
        for role in ("client", "server"):
            answers = {path: self.ask(role, method, path) for method, path in _PEER_PATHS}
            self.assertEqual(set(answers.values()), {None}, (role, answers))
        connection = http.client.HTTPConnection("127.0.0.1", self.server.port, timeout=HANG_S)
        with closing(connection):
            for _ in range(2):
                connection.request("GET", "/health")
                response = connection.getresponse()
                self.assertEqual((response.status, response.read()[:9]), (200, b'{"health"'))

    def test_files_are_private(self) -> None:
        """Other users cannot read any file, whatever the umask and the mode of an existing data directory. At a start,
        permissions that a copy has left open are corrected."""
        data = self.server.data
        self.assertEqual(open_to_others(data), {})
        self.server.stop()
        for path in (data, *data.rglob("*")):
            path.chmod(0o777 if path.is_dir() else 0o666)
        with umask(0):
            self.server.start()
        self.assertEqual(open_to_others(data), {})
