"""The comparisons with etcd ignore what etcd leaves undefined, and nothing else."""

import socket
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.support.clients.v2 import Unreadable, V2Connection, V2Request
from tests.support.clients.v3 import CallResult
from tests.support.comparison.differential import equal
from tests.support.comparison.operations import EntryPoint, Step
from tests.support.comparison.v2comparison import same_body
from tests.support.comparison.watchshape import misshapen
from tests.support.servers.launchers.processes import EtcdProcess
from twistedkv.pb import kv_pb2
from twistedkv.pb import rpc_pb2 as pb


class OpenOrderTests(SynchronousTestCase):
    """Responses count as equal where etcd's sort leaves the order undefined."""

    def _equal(self, target: int, left: str, right: str, more: bool = False) -> bool:
        request = pb.RangeRequest(key=b"a", range_end=b"z", sort_target=target, sort_order=pb.RangeRequest.DESCEND)
        answers = [
            pb.RangeResponse(
                kvs=[kv_pb2.KeyValue(key=each[:1].encode(), version=int(each[1:])) for each in text.split()], more=more
            )
            for text in (left, right)
        ]
        return equal(Step(EntryPoint.GRPC, request), *(CallResult(0, "", answer) for answer in answers))

    def test_equal_sort_keys_may_come_in_any_order(self) -> None:
        """Keys with equal versions may be swapped; keys with different versions may not."""
        self.assertTrue(self._equal(pb.RangeRequest.VERSION, "a2 b1 c1 d0", "a2 c1 b1 d0"))
        self.assertFalse(self._equal(pb.RangeRequest.VERSION, "a2 b1 c0", "a2 c0 b1"))
        self.assertFalse(self._equal(pb.RangeRequest.VERSION, "a1 b2 c1", "c1 b2 a1"))

    def test_key_order_is_never_open(self) -> None:
        """In a response sorted by key, no keys may be swapped."""
        self.assertFalse(self._equal(pb.RangeRequest.KEY, "a1 b1", "b1 a1"))

    def test_a_limit_may_cut_anywhere_among_equals(self) -> None:
        """A limit may cut off any of several equal keys, but not change their number or their sort key."""
        self.assertTrue(self._equal(pb.RangeRequest.VERSION, "a2 b1", "a2 c1", more=True))
        self.assertFalse(self._equal(pb.RangeRequest.VERSION, "a2 b1", "a2 c1", more=False))
        self.assertFalse(self._equal(pb.RangeRequest.VERSION, "a2 b1", "d2 b1", more=True))
        self.assertFalse(self._equal(pb.RangeRequest.VERSION, "a2 b1 c1", "a2 b1", more=True))


class ShapeTests(SynchronousTestCase):
    """Checks of how events are split into responses."""

    def _response(self, revision: int, *events: int, **fields: bool) -> pb.WatchResponse:
        header = pb.ResponseHeader(cluster_id=1, member_id=2, revision=revision, raft_term=2)
        made = [kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=each)) for each in events]
        return pb.WatchResponse(header=header, events=made, **fields)

    def _wrong(self, *responses: pb.WatchResponse) -> str:
        return misshapen(responses, None, 9)

    def test_whole_revisions_in_order_are_right(self) -> None:
        """Revisions may be batched in any way, and headers may have later revisions."""
        self.assertEqual(self._wrong(self._response(3, 2, 2, 3), self._response(9, 4), self._response(5, 5)), "")

    def test_a_revision_may_be_torn_in_fragments_only(self) -> None:
        """A revision may only be split over two responses if the first one is marked as a fragment."""
        first, second = self._response(5, 2, 3), self._response(5, 3, 4)
        self.assertIn("revision 3 after 3", self._wrong(first, second))
        self.assertEqual(self._wrong(self._response(5, 2, 3, fragment=True), second), "")
        self.assertIn("fragment", self._wrong(self._response(5, 2, 3, fragment=True)))

    def test_wrong_headers(self) -> None:
        """A header must be complete, and its revision between that of the events and that of the store."""
        for response in (self._response(2, 3), self._response(10, 3)):
            self.assertIn("header", self._wrong(response))
        response = self._response(3, 3)
        response.header.member_id = 0
        self.assertIn("incomplete", self._wrong(response))

    def test_wrong_order(self) -> None:
        """Events must be in order, within a response and across responses."""
        self.assertIn("revision", self._wrong(self._response(5, 3, 2)))
        self.assertIn("revision", self._wrong(self._response(5, 4), self._response(5, 3)))
        self.assertIn("about the watch", self._wrong(self._response(5, 4, canceled=True)))


class V2ComparisonTests(SynchronousTestCase):
    """The comparison of responses of the v2 API."""

    def _equal(self, expected: bytes, found: bytes, target: bytes = b"/v2/keys/a") -> bool:
        return same_body(V2Request("GET", target), expected, found)

    def test_times_may_be_a_little_apart(self) -> None:
        """Expiry times may differ by seconds, and remaining TTLs by one. Different time formats are a difference."""
        body = b'{"node":{"expiration":"2026-11-23T01:33:%s","ttl":%d}}'
        self.assertTrue(self._equal(body % (b"08.27331Z", 5), body % (b"09.1Z", 6)))
        self.assertTrue(self._equal(body % (b"08Z", 5), body % (b"08.000000001Z", 5)))
        self.assertFalse(self._equal(body % (b"08.2Z", 5), body % (b"08.2Z", 7)))
        self.assertFalse(self._equal(body % (b"08.2Z", 5), body % (b"38.2Z", 5)))
        for style in (b"08.20Z", b"08.2+00:00", b"08.2", b"08.1234567891Z", b"08.Z"):
            self.assertFalse(self._equal(body % (b"08.2Z", 5), body % (style, 5)), style)

    def test_text_that_looks_like_a_time_is_compared(self) -> None:
        """Text inside values is not masked."""
        body = rb'{"node":{"value":"{\"ttl\":%d}"}}'
        self.assertFalse(self._equal(body % 5, body % 6))

    def test_the_order_of_a_listing_is_open_unless_asked_for(self) -> None:
        """Nodes may be reordered only in unsorted lists, and their content may not differ."""
        one, two = b'{"key":"/a/b","ttl":5}', b'{"key":"/a/c","dir":true,"nodes":[{"key":"/a/c/x"},{"key":"/a/c/y"}]}'
        other = b'{"key":"/a/c","dir":true,"nodes":[{"key":"/a/c/y"},{"key":"/a/c/x"}]}'
        bodies = [b'{"node":{"nodes":[%s]}}' % b",".join(nodes) for nodes in ((one, two), (other, one))]
        for query in (b"", b"?sorted=false", b"?sorted=0&sorted=true", b"?recursive=true"):
            self.assertTrue(self._equal(*bodies, target=b"/v2/keys/a" + query), query)
        for query in (b"?sorted=true", b"?recursive=1&sorted=t", b"?x;sorted=1&sorted=0"):
            self.assertFalse(self._equal(*bodies, target=b"/v2/keys/a" + query), query)
        self.assertFalse(self._equal(bodies[0], bodies[1].replace(b"/a/c/y", b"/a/c/z")))
        self.assertFalse(self._equal(bodies[0], bodies[1].replace(b'"dir":true', b'"dir": true')))

    def test_a_body_after_head_is_seen(self) -> None:
        """If a server sends a body in response to HEAD, the next response cannot be read."""
        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = EtcdProcess(Path("never-started"))
            server.port = listening.getsockname()[1]
            connection = V2Connection(server, timeout_s=5)
            accepted, _ = listening.accept()
            accepted.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
            self.assertEqual(connection.ask(V2Request("HEAD", b"/")).status, 200)
            accepted.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            self.assertRaises(Unreadable, connection.ask, V2Request("GET", b"/"))
            connection.close()
            accepted.close()
