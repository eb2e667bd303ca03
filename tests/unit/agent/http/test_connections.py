"""Requests of clients that close their connections without waiting for the answer."""

import json

from twisted.internet.protocol import connectionDone
from twisted.internet.testing import StringTransport

from tests.support.discovery.keysagent import KeysCase, operation
from twistedkv.agent.http import connections


def request(target, body="", method="PUT"):
    return f"{method} /v1/{target} HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}"


class ClosedConnectionTests(KeysCase):
    def send_and_close(self, *requests):
        connection, transport = self.site.buildProtocol(None), StringTransport()
        connection.makeConnection(transport)
        connection.dataReceived("".join(requests).encode())
        transport.getHost = None  # A closed socket has no address.
        connection.connectionLost(connectionDone)

    def test_writes_are_carried_out(self):
        session = self.session()
        for text, keys in (
            (request(f"kv/c/a?acquire={session}"), 4),
            (request(f"kv/c/a?release={session}"), 3),
            (request("kv/c/a", method="DELETE"), 1),
            (request(f"session/destroy/{session}"), 0),
            (request("txn", json.dumps([operation("set", "c/b")])), 1),
        ):
            self.send_and_close(text)
            self.cluster.advance(0.1)
            self.assertEqual(len(self.stored_keys()), keys)

    def test_pipeline_skips_reads_and_an_incomplete_write(self):
        read = request(f"kv/c/b?index={self.ask('c/b').index}", method="GET")
        writes = [request("kv/c/a?flags=1", value) for value in ("one", "two", "three")]
        self.send_and_close(read, writes[0], read, writes[1], writes[2][:-1])
        self.cluster.advance(0.1)
        self.assertEqual((self.stored("c/a").value, self.stored("c/a").version), (b"two", 2))

    def test_release_is_applied_before_the_next_acquisition(self):
        session = self.session()
        self.write(f"c/a?acquire={session}")
        self.send_and_close(request(f"kv/c/a?release={session}"))
        self.assertTrue(self.write(f"c/a?acquire={session}"))
        self.cluster.advance(0.1)
        self.assertEqual(self.entry("c/a")["Session"], session)

    def test_pending_writes_are_limited(self):
        self.patch(connections, "MAX_DRAINING", 2)
        for keys in ("abcef", "d"):
            for key in keys:
                self.send_and_close(request(f"kv/c/{key}?flags=1"))
            self.cluster.advance(0.1)
        self.assertEqual((list(self.values("c/?recurse")), len(self.said)), (["c/a", "c/b", "c/d"], 1))
        self.assertIn(StringTransport().getPeer().host, self.said[0])

    def test_writes_do_not_queue_up_in_an_outage(self):
        self.cluster.stop(1)
        for _ in range(20):
            self.send_and_close(request("kv/c/a"))
        self.cluster.advance(15)
        self.cluster.down.clear()
        self.cluster.advance(10)
        self.assertEqual(self.stored_keys(), [])
