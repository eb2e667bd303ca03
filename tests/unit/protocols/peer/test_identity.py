"""The header fields by which members identify themselves."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.urls import MemberURL
from twistedkv.protocols.http1.heads import parse_head
from twistedkv.protocols.peer.identity import (
    CLUSTER_ID_MISMATCH,
    EXTENSIONS,
    INCOMPATIBLE,
    PeerIdentity,
    parse_id,
    sender_urls,
    sender_version,
)
from twistedkv.protocols.peer.msgappv2 import StreamKind


class IdentityTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.identity = PeerIdentity(0xEC1C560B83D6320, 0xC1, "3.5.1", ("https://a:2380", "https://b:2380"))
        head = parse_head(self.identity.stream_request(StreamKind.APPENDS, 0xB, MemberURL("https", "::1", 2380))[:-4])
        self.target, self.fields = head.target, dict(head.fields)

    def test_request_fields(self) -> None:
        """Ids are in hex without padding, and all header fields exist."""
        self.assertEqual(self.target, "/raft/stream/msgapp/ec1c560b83d6320")
        self.assertEqual(self.fields["host"], "[::1]:2380")
        self.assertEqual(self.fields["x-raft-to"], "b")
        self.assertEqual(parse_id(self.fields["x-server-from"]), self.identity.member_id)
        self.assertEqual(tuple(sender_urls(self.fields)), self.identity.urls)
        self.assertIsNone(self.identity.refusal(self.fields))

    def test_ignoring_hashes(self) -> None:
        """A member counts as ignoring the hashes of compactions only if it says so."""
        request = replace(self.identity, ignores_hashes=True).stream_request(
            StreamKind.APPENDS, 1, MemberURL("http", "a", 1)
        )
        self.assertTrue(sender_version(dict(parse_head(request[:-4]).fields)).ignores_hashes)
        self.assertFalse(sender_version(self.fields).ignores_hashes)

    def test_header_has_the_names_that_1_5_0_looks_for(self) -> None:
        self.assertEqual(
            replace(self.identity, election_timeout_ms=1500).extensions,
            "lease-batches, fast-reads, bound-proposals, separate-proposals, voter-reports, early-commits, "
            "entry-times, fast-failover=1500",
        )

    def test_extensions(self) -> None:
        """A member has the extensions only if it names all of them. A later release may name more."""
        own = self.identity.extensions
        self.assertTrue(sender_version(self.fields).has_extensions)
        self.assertTrue(sender_version({"x-twistedkv-extensions": f"other, {own}"}).has_extensions)
        self.assertFalse(sender_version({"x-twistedkv-feature-level": "4"}).has_extensions)
        for name in EXTENSIONS:
            self.assertFalse(sender_version({"x-twistedkv-extensions": own.replace(name, f"{name}-2")}).has_extensions)

    def test_election_timeout(self) -> None:
        """It counts only together with the other extensions."""
        for text, expected in (("fast-failover=1500", 1500), ("", 0), ("fast-failover=", 0), ("fast-failover=1s", 0)):
            header = ", ".join([*EXTENSIONS, text])
            self.assertEqual(sender_version({"x-twistedkv-extensions": header}).election_timeout_ms, expected)
        self.assertEqual(sender_version({"x-twistedkv-extensions": "fast-failover=1500"}).election_timeout_ms, 0)

    def test_versions_must_fit_both_ways(self) -> None:
        """Each side's version must be at least the other's minimum."""
        for name, value, expected in (
            ("x-server-version", "3.9.0-alpha.1", None),
            ("x-server-version", "3.4.23", INCOMPATIBLE),
            ("x-server-version", "new", INCOMPATIBLE),
            ("x-min-cluster-version", "3.6.0", INCOMPATIBLE),
            ("x-min-cluster-version", "3.5.9", None),
            ("x-etcd-cluster-id", "0c1", CLUSTER_ID_MISMATCH),
        ):
            self.assertEqual(self.identity.refusal({**self.fields, name: value}), expected)
        self.assertEqual(self.identity.refusal({}), INCOMPATIBLE)

    def test_response_fields(self) -> None:
        """A response must come from the same cluster, if it names one."""
        self.assertIsNone(self.identity.refusal_of_response({"x-server-version": "3.5.0"}))
        self.assertEqual(self.identity.refusal_of_response({}), INCOMPATIBLE)
        answer = {"x-server-version": "3.5.1", "x-etcd-cluster-id": "c2"}
        self.assertEqual(self.identity.refusal_of_response(answer), CLUSTER_ID_MISMATCH)

    def test_ids(self) -> None:
        """An id has up to 64 bits, in hex, and is not 0."""
        self.assertEqual(parse_id("00" + "f" * 16), (1 << 64) - 1)
        for text in ("", "0", "xyz", "-1", "1" + "0" * 16, "0x1", "1 "):
            self.assertIsNone(parse_id(text), text)
