"""The peer port over real sockets: what a sender still receives when one side closes early."""

import socket
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.support.members.peernet import CLUSTER, FakeReceiver
from tests.unit.protocols.peer.network import snapshot
from twistedkv.config.urls import MemberURL
from twistedkv.protocols.http1.bodies import chunk
from twistedkv.protocols.peer.identity import PeerIdentity
from twistedkv.protocols.peer.msgappv2 import MessageEncoder
from twistedkv.protocols.peer.peers import Peers

reactor: Any = trial_reactor
TIMEOUT_S = 20.0
DATABASE = bytes(4 << 20)  # This is more than the sockets' buffers can hold.


class PeerSocketTests(TestCase):
    timeout = 2 * TIMEOUT_S

    def setUp(self) -> None:
        self.receiver = FakeReceiver()
        peers = Peers(reactor, 1, CLUSTER, "3.5.1", ["http://127.0.0.1:1"], None, None, self.receiver)
        (port,) = peers.listen(["http://127.0.0.1:0"])
        self.number = port.getHost().port
        self.addCleanup(peers.stop)

    async def exchange(self, data: bytes) -> bytes:
        """Send ``data`` and close this direction. Returns what the server sends until it closes."""

        def work() -> bytes:
            with socket.create_connection(("127.0.0.1", self.number), TIMEOUT_S) as client:
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)
                return b"".join(iter(lambda: client.recv(65536), b""))

        return await deferToThread(work)

    async def test_half_closed_connection(self) -> None:
        """A client that closes its side after the request gets the response."""
        answer = await self.exchange(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
        self.assertTrue(answer.startswith(b"HTTP/1.1 200 OK\r\n"), answer)

    async def test_refused_snapshots(self) -> None:
        """The sender of a refused snapshot gets the response, although it is still sending the database."""
        refused = snapshot(9, 2)  # for another member
        failed = snapshot(1, 2)
        self.receiver.sink_failure = OSError("disk full")
        for cluster, message, status in ((7, failed, 412), (CLUSTER, refused, 403), (CLUSTER, failed, 500)):
            head = PeerIdentity(2, cluster, "3.5.1", ("http://x",)).snapshot_request(MemberURL("http", "x", 1), 0)
            answer = await self.exchange(head + chunk(MessageEncoder().encode(message)) + chunk(DATABASE))
            self.assertTrue(answer.startswith(b"HTTP/1.1 %d " % status), answer)
