"""The kernel's packet counts."""

import socket
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.protocols.sockets.packetloss import PacketCounter


class PacketCounterTests(SynchronousTestCase):
    def test_each_packet_is_counted_once(self):
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
            counter = PacketCounter(SimpleNamespace(socket=client))
            client.send(b"a")
            self.assertEqual([counter.take(), counter.take()], [(1, 0), (0, 0)])

    def test_other_transports_count_nothing(self):
        with socket.socket(socket.AF_UNIX) as unix:
            for transport in (None, SimpleNamespace(socket=unix)):
                self.assertEqual(PacketCounter(transport).take(), (0, 0))
