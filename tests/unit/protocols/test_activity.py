"""What a port tells those who hold memory for the calls of a connection."""

from tests.unit.protocols.test_memory import PortCase, h2_calls, h2_request, http1_request
from twistedkv.protocols.http2.limits import CALL_BYTES


class ActivityTests(PortCase):
    def listen(self, request: bytes):
        """A client that does not read, its connection, and what remained unsent at each notification."""
        wire, seen = self.connect(request), []
        connection = self.port.connections()[-1]
        connection.sender.listeners[self] = lambda: seen.append(connection.blocked_bytes)
        return wire, connection, seen

    def test_a_client_reads_again(self) -> None:
        wire, connection, seen = self.listen(http1_request(900_000))
        self.wait(1)
        self.assertEqual(seen, [])
        before_bytes, wire.server.room = connection.sent_bytes, 1 << 30
        self.wait(1)
        self.assertGreater(connection.sent_bytes, before_bytes)
        self.assertNotEqual(seen, [])

    def test_a_connection_ends(self) -> None:
        for request in (http1_request, h2_request):
            wire, connection, seen = self.listen(request(900_000))
            connection.abort()
            wire.pump()
            self.assertEqual(seen[-1:], [0])

    def test_many_calls_end_over_several_turns(self) -> None:
        wire, connection, _ = self.listen(h2_calls(300 * CALL_BYTES))
        slicer = self.port.write_batch.slicer
        slicer.budget_s, slicer.pause_s = 0, 0.5
        connection.abort()
        wire.pump()
        self.assertGreater(connection.sender.dropped_calls, 0)
        self.wait(5)
        self.assertEqual(connection.sender.dropped_calls, 0)
