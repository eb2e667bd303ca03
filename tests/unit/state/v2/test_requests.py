"""Log entries in the formats of etcd 3.5 and 3.6 give the same members and versions."""

import json
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.membership_pb2 import Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.state.v2.errors import V2Code, V2Error
from twistedkv.state.v2.events import V2Action, V2Event
from twistedkv.state.v2.requests import ValueSet, apply_request, decode_entry, encode_entry, upgrade_entry
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

# What members of etcd 3.5.1 wrote into their log: all fields, also those that are zero.
ZEROS = bytes.fromhex("2800320038004800500058006000680070007800800100")


def v2(method: str, path: str, value: str = "", **fields: Any) -> bytes:
    """A request of the v2 store."""
    request = Request(ID=7, Method=method, Path=path.encode(), Val=value.encode("utf-8", "surrogatepass"), **fields)
    return request.SerializeToString()


def decode_ours(data: bytes) -> InternalRaftRequest:
    """Decode an entry about members."""
    found = decode_entry(data)
    assert isinstance(found, InternalRaftRequest)
    return found


def attributes(path: str, fields: object) -> InternalRaftRequest:
    """Decode a member's attributes."""
    return decode_ours(v2("PUT", path, json.dumps(fields)))


class DecodeTests(SynchronousTestCase):
    """Decoding entries."""

    def test_internal_raft_requests(self) -> None:
        """A request in the format of etcd 3.6 is returned unchanged."""
        request = InternalRaftRequest(header=RequestHeader(ID=5), put=PutRequest(key=b"k"))
        self.assertEqual(decode_entry(request.SerializeToString()), request)
        self.assertEqual(decode_entry(b""), InternalRaftRequest())

    def test_attributes(self) -> None:
        """An etcd 3.5 member publishes its name and URLs by a v2 key; the request's id is kept."""
        found = attributes("/0/members/8e9e05c52164694d/attributes", {"name": "m1", "clientURLs": ["http://x:1"]})
        expected = ClusterMemberAttrSetRequest(
            member_ID=0x8E9E05C52164694D, member_attributes=Attributes(name="m1", client_urls=["http://x:1"])
        )
        self.assertEqual(found, InternalRaftRequest(header=RequestHeader(ID=7), cluster_member_attr_set=expected))

    def test_missing_attributes(self) -> None:
        """Empty attributes may be missing or null."""
        every: tuple[dict[str, Any], ...] = ({}, {"name": "", "clientURLs": None}, {"clientURLs": []})
        for fields in every:
            found = attributes("/0/members/a/attributes", fields).cluster_member_attr_set
            self.assertEqual((found.member_ID, found.member_attributes), (0xA, Attributes()))

    def test_cluster_version(self) -> None:
        """An etcd 3.5 leader sets the cluster version by a v2 key."""
        found = decode_ours(v2("PUT", "/0/version", "3.5.0"))
        self.assertEqual(found.cluster_version_set, ClusterVersionSetRequest(ver="3.5.0"))

    def test_upgrade(self) -> None:
        """An entry about the cluster gets both forms, for etcd 3.5 and 3.7. Other entries stay as they are."""
        old = v2("PUT", "/0/version", "3.5.0")
        both = decode_ours(upgrade_entry(old))
        self.assertEqual((both.v2, both.cluster_version_set.ver, both.header.ID), (Request.FromString(old), "3.5.0", 7))
        for entry in (upgrade_entry(old), v2("PUT", "/1/key", "v")):
            self.assertEqual(upgrade_entry(entry), entry)

    def test_as_etcd_writes_it(self) -> None:
        """Fields with zero values, which etcd writes, have no effect."""
        body = b"\x08\x07\x12\x03PUT\x1a\x0a/0/version\x22\x053.5.0" + ZEROS
        self.assertEqual(decode_ours(body).cluster_version_set.ver, "3.5.0")

    def test_keys_of_the_v2_store(self) -> None:
        """All other requests are for v2 keys, even if their paths are similar to those of members."""
        others = (
            v2("PUT", "/1/key", "v"),
            v2("DELETE", "/0/members/a/attributes", "{}"),
            v2("PUT", "/0/members/a/attributes", "{}", PrevExist=True),
            v2("PUT", "/0/version", "3.5.0", PrevIndex=3),
            v2("PUT", "/0/version", "3.5.0", PrevValue=b"3.4.0"),
            v2("PUT", "/1/0/members/a/attributes", "no attributes"),
            v2("QGET", "/0/version"),
            v2("SYNC", ""),
            v2("PUT", "/0/members/a/raftAttributes", "{}"),
            v2("PUT", "/0/members/11112222333344445/attributes", "{}"),
        )
        for body in others:
            self.assertEqual(decode_entry(body), Request.FromString(body))
        self.assertEqual(
            decode_entry(encode_entry(300, others[0][2:])), Request(ID=300, Method="PUT", Path=b"/1/key", Val=b"v")
        )

    def test_malformed_entries(self) -> None:
        """Bytes in neither format, and malformed attributes, are refused."""
        bodies = (
            b"\xff",
            b"\x08",
            b"\x08\x07\x12\x7f",
            v2("PUT", "/0/members/a/attributes", "{"),
            v2("PUT", "/0/members/a/attributes", "[]"),
            v2("PUT", "/0/members/a/attributes", '{"name":5}'),
            v2("PUT", "/0/members/a/attributes", '{"clientURLs":5}'),
            v2("PUT", "/0/members/a/attributes", '{"clientURLs":[5]}'),
            v2("PUT", "/0/members/a/attributes", '{"name":"\\ud800"}'),
            v2("PUT", "/0/members/a/attributes", "[" * 100_000),
        )
        for body in bodies:
            with self.assertRaises(ValueError, msg=repr(body[:60])):
                decode_entry(body)

    @examples()
    @given(st.binary(max_size=60))
    def test_random_bytes(self, body: bytes) -> None:
        """Random bytes are either a request or refused."""
        try:
            decode_entry(body)
        except ValueError:
            pass
        else:
            self.assertIsInstance(decode_entry(body), InternalRaftRequest | Request)

    @examples()
    @given(st.text(max_size=40))
    def test_random_attributes(self, text: str) -> None:
        """Random attributes are either decoded or refused."""
        body = v2("PUT", "/0/members/a/attributes", text)
        try:
            found = decode_ours(body)
        except ValueError:
            return
        self.assertTrue(found.HasField("cluster_member_attr_set"))


class TreeOperationTests(SynchronousTestCase):
    """The tree operation for each request; etcd apply_v2.go."""

    def setUp(self) -> None:
        self.directory = V2Store(V2Hub())

    def do(self, method: str, path: bytes = b"/1/k", **fields: Any) -> V2Event:
        event = apply_request(Request(ID=1, Method=method, Path=path, **fields), self.directory)
        assert event is not None
        return event

    def refused(self, method: str, path: bytes = b"/1/k", **fields: Any) -> V2Code:
        code = self.assertRaises(V2Error, self.do, method, path, **fields).code
        assert isinstance(code, V2Code)
        return code

    def test_puts(self) -> None:
        """A PUT sets, creates, updates or swaps, depending on its conditions."""
        self.assertIs(self.do("PUT", Val=b"a").action, V2Action.SET)
        self.assertIs(self.refused("PUT", PrevExist=False), V2Code.NODE_EXISTS)
        self.assertIs(self.do("PUT", b"/1/new", PrevExist=False, PrevValue=b"x").action, V2Action.CREATE)
        self.assertIs(self.do("PUT", PrevExist=True, Val=b"b").action, V2Action.UPDATE)
        self.assertIs(self.do("PUT", PrevValue=b"b", Val=b"c").action, V2Action.COMPARE_AND_SWAP)
        self.assertIs(self.refused("PUT", PrevExist=True, PrevIndex=99), V2Code.TEST_FAILED)
        self.assertTrue(self.do("PUT", b"/1/d", Dir=True).node.is_dir)

    def test_undecoded_put(self) -> None:
        """The proposer's short form of a PUT has the effect of the entry that the other members decode."""
        short = apply_request(ValueSet("/1/k", "v"), V2Store(V2Hub()))
        full = self.do("PUT", Val=b"v")
        self.assertEqual((short.action, short.node), (full.action, full.node))

    def test_other_methods(self) -> None:
        """POST, DELETE, conditional DELETE, and reads by etcd members."""
        self.assertEqual(self.do("POST", b"/1/q", Val=b"a").node.key, "/1/q/00000000000000000001")
        self.assertEqual(self.do("QGET", b"/1/q", Recursive=True, Sorted=True).node.key, "/1/q")
        self.assertEqual(self.directory.counters.recursive_gets_succeeded, 1)
        self.assertIs(self.refused("DELETE", b"/1/q", Dir=True), V2Code.DIR_NOT_EMPTY)
        self.assertIs(self.do("DELETE", b"/1/q", Recursive=True).action, V2Action.DELETE)
        self.do("PUT", Val=b"v")
        self.assertIs(self.refused("DELETE", PrevValue=b"w"), V2Code.TEST_FAILED)
        self.assertIs(self.do("DELETE", PrevIndex=self.directory.index).action, V2Action.COMPARE_AND_DELETE)
        self.assertIs(self.refused("PATCH"), V2Code.RAFT_INTERNAL)

    def test_sync_expires_keys(self) -> None:
        """SYNC removes a key once its expiry has passed; a refreshed key stays."""
        end = 1_700_000_000_000_000_000
        self.do("PUT", Val=b"v", Expiration=end)
        self.do("PUT", b"/1/other", Expiration=end)
        self.do("PUT", b"/1/other", PrevExist=True, Expiration=end + 1, Refresh=True)
        self.assertIsNone(apply_request(Request(Method="SYNC", Time=end - 1), self.directory))
        self.assertIsNotNone(self.directory.node("/1/k"))
        self.assertIsNone(apply_request(Request(Method="SYNC", Time=end), self.directory))
        self.assertIsNone(self.directory.node("/1/k"))
        self.assertIsNotNone(self.directory.node("/1/other"))

    def test_invalid_utf8(self) -> None:
        """Values may be any bytes, and are compared as such."""
        self.do("PUT", b"/1/\xff", Val=b"\xfe")
        self.assertIs(self.refused("PUT", b"/1/\xff", PrevValue=b"\xfd"), V2Code.TEST_FAILED)
        event = self.do("PUT", b"/1/\xff", PrevValue=b"\xfe", Val=b"ok")
        self.assertEqual(event.node.key.encode("utf-8", "surrogateescape"), b"/1/\xff")
