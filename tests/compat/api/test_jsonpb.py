"""Our JSON against the gateways of etcd 3.5 and 3.7: which bodies are refused, and what is answered."""

import http.client
import json
import random
from collections.abc import Iterator

from google.protobuf.message import Message

from tests.support.comparison.allowed import Comparison, Kind
from tests.support.comparison.differential import COMPARED
from tests.support.etcd import REFERENCE
from tests.support.servers.cases.case import ServerCase
from twistedkv.api.http.jsonpb import from_json, to_json
from twistedkv.errors import Code
from twistedkv.gocompat.jsonparse import JSONError
from twistedkv.pb import rpc_pb2

TYPES: dict[str, tuple[type[Message], type[Message]]] = {
    "/v3/kv/range": (rpc_pb2.RangeRequest, rpc_pb2.RangeResponse),
    "/v3/kv/txn": (rpc_pb2.TxnRequest, rpc_pb2.TxnResponse),
    "/v3/kv/deleterange": (rpc_pb2.DeleteRangeRequest, rpc_pb2.DeleteRangeResponse),
    "/v3/auth/role/get": (rpc_pb2.AuthRoleGetRequest, rpc_pb2.AuthRoleGetResponse),
    "/v3/cluster/member/add": (rpc_pb2.MemberAddRequest, rpc_pb2.MemberAddResponse),
    "/v3/maintenance/transfer-leadership": (rpc_pb2.MoveLeaderRequest, rpc_pb2.MoveLeaderResponse),
    "/v3/lease/timetolive": (rpc_pb2.LeaseTimeToLiveRequest, rpc_pb2.LeaseTimeToLiveResponse),
}

# Valid and invalid values, separated by spaces. Not here, because only we accept it: -0 for an unsigned number.
VALUES = (
    b"null true false tru trux nulL nul falsy 0 -1 5 1.5 1e3 1E+2 1.0 300 05 +5 5x - -x 1. 1.x 1e 1e+ .5 2147483648 "
    b"9223372036854775807 9223372036854775808 -9223372036854775808 18446744073709551615 18446744073709551616 "
    b'99999999999999999999999999 "" "5" "-1" "05" "+5" "5_0" "1e3" "1.5" "true" "null" "{}" "[]" "{" "nul" "5x" "-" '
    b'"9223372036854775808" "Zm9v" "Zm9" "Zg" "Z" "Zg=" "Zg==" "Zg===" "Zh==" "Zm9vZg" "Zm8=" "Zm8==" '
    b'"Zm8=x" "Zm9v====" "Zm9v=" "=" "==" "Z===" "Zm9v\\tZm9v" "Zm\\n9v" "Zm8\\r\\n=" "Zg=\\n=" "Zg=\\n" "Zg==\\nx" '
    b'"Zm-_" "Zm9\\u0076" "\\/\\/8=" "Zm\xc3\xa99v" "Zm9v\xff" "ASCEND" "ascend" "FOO" "1" "KEY" '
    b'"AS\xffC" "\xe2\x82x" "\xed\xa0\x80" "\\ud800" "\\ud83d\\ude00" "\\ud83d\\u0041" "\\ude00\\ud83d" "<&>" "\\x" '
    b'"\\u12" "\\u12g4" "\\b\\f\\t\\v" "a\x7fb" "a\x01b" "abc {} [] [1] [1,2,3] [1,300] [1,-1] [null] [null,5] [true] '
    b'[[]] [{}] {"key":"Zm9v"} {"a" {"a"5} {"a":} {"a":5,} {5:5} {,} [1,] [,1] [1x] [1} {]} '
    b"' ` \\ \x00 \x7f \x80 \xa0 \xef\xbb\xbf{} NaN Infinity // /**/"
).split(b" ")

FIELDS = {
    "/v3/kv/range": ("key", "limit", "sort_order", "sortTarget", "serializable", "unknown", "[x.y]"),
    "/v3/kv/txn": ("compare", "success"),
    "/v3/kv/deleterange": ("range_end",),
    "/v3/auth/role/get": ("role",),
    "/v3/cluster/member/add": ("peerURLs",),
    "/v3/maintenance/transfer-leadership": ("targetID",),
}  # None of these changes the membership: Raft drops a second change in a row, and etcd then never answers it.

RANGES = (
    b"", b" \n\t", b"{}{}", b"{}nox", b"{} {", b"\r\n{}",
    b'{"limit":"x","limit":"5"}', b'{"limit":"5","limit":"x"}', b'{"key":"Zg==","key":"Zm9v","limit":true}',
    b'{"limit":"x","key":"Zm9"}', b'{"key":"Zm9","limit":"x"}',
    b'{"KEY":5}', b'{"Limit":"x"}', b'{"k\\u0065y":5}', b'{"k\xffy":5}',
    b"[" * 10_000, b"[" * 10_001,
    b'{"a":' + b"[" * 9_999 + b"]" * 9_999 + b',"limit":"x"}',
    b'{"a":' + b"[" * 10_000 + b"]" * 10_000 + b',"limit":"x"}',
)  # fmt: skip

TXNS = (
    b'{"success":[{"request_put":{"key":"Zm9v"},"request_range":{"key":"Zm9v"}}]}',
    b'{"compare":[{"result":"FOO"}]}',
    b'{"compare":[{"target":"FOO"}]}',
    b'{"compare":[{"version":"x"}]}',
    b'{"compare":[{"key":"Zm9v","version":"1"},{"value":"Zm9"}]}',
    b'{"success":[{"request_put":{"key":"Zm9"}}]}',
    b'{"success":[{"requestPut":{"key":"Zm9"}}]}',
    b'{"failure":[{"request_txn":{"success":[{"request_range":{"limit":{}}}]}}]}',
    b'{"success":[{"request_put":null}]}',
    b'{"success":[{"request_put":5}]}',
    b'{"success":[{"request_put":{"key":"Zm9"},"request_range":{"key":"Zm"}}]}',
    b'{"success":[{"request_range":{"key":"Zm"},"request_put":{"key":"Zm9"}}]}',
)


def _bodies() -> Iterator[tuple[str, bytes]]:
    for value in VALUES:
        yield "/v3/kv/range", value
        yield "/v3/kv/range", value + b" x"
        for path, fields in FIELDS.items():
            for field in fields:
                yield path, b'{"%s":%s}' % (field.encode(), value)
    for body in RANGES:
        yield "/v3/kv/range", body
    for body in TXNS:
        yield "/v3/kv/txn", body


def _pairs(text: str) -> list[tuple[str, object]]:
    """Parse JSON so that the order of members is compared as well."""
    pairs: list[tuple[str, object]] = json.loads(text, object_pairs_hook=list)
    return pairs


class JSONOfEtcdTests(ServerCase):
    """Compares request bodies and responses."""

    def setUp(self) -> None:
        super().setUp()
        self.etcds: list[tuple[Comparison, http.client.HTTPConnection]] = []
        for server in self.start(*COMPARED, plaintext=True):
            connection = http.client.HTTPConnection("127.0.0.1", server.port, timeout=10)
            self.addCleanup(connection.close)
            self.etcds.append((Comparison(server.version, Kind.BODIES), connection))

    def ask(self, connection: http.client.HTTPConnection, path: str, body: bytes) -> tuple[int, bytes]:
        """Post a body, and return status and response."""
        connection.request("POST", path, body)
        response = connection.getresponse()
        return response.status, response.read().rstrip(b"\n")

    def accepts(self, connection: http.client.HTTPConnection, path: str, body: bytes) -> bool:
        """Whether etcd can read the body; it may refuse the request for other reasons."""
        status, answer = self.ask(connection, path, body)
        if status != 400:
            return True
        error = json.loads(answer)
        if error["message"].startswith("etcdserver: "):
            return True
        self.assertEqual(error["code"], Code.INVALID_ARGUMENT, answer)
        return False

    def assert_same_verdict(self, path: str, body: bytes) -> None:
        """We accept the body if one of the versions does, except for the allowed differences."""
        try:
            from_json(body, TYPES[path][0])
        except JSONError:
            ours = False
        else:
            ours = True
        text = f"{path} {body[:80]!r}"
        theirs = []
        for comparison, connection in self.etcds:
            theirs.append(self.accepts(connection, path, body))
            if ours != theirs[-1]:
                wrong = comparison.unexpected(text, ["accepted" if ours else "refused"])
                self.assertEqual(wrong, set(), f"{text} differs from etcd {comparison.version}")
        if ours and b"sort" not in body:  # names of enums that are not UTF-8 are ignored, like all unknown ones
            self.assertIn(True, theirs, text)

    def test_bodies_of_both_versions_are_accepted(self) -> None:
        """Of many valid and invalid bodies, we refuse those that both versions refuse, and nothing else but the allowed
        differences, which all occur."""
        for path, body in _bodies():
            self.assert_same_verdict(path, body)
        outdated = [each for comparison, _ in self.etcds for each in comparison.outdated()]
        self.assertEqual(outdated, [], "remove them from tests/support/comparison/allowed.py")

    def test_same_damaged_bodies_are_refused(self) -> None:
        """A body that is cut off anywhere, or has one byte changed, is refused if both versions refuse it."""
        path = "/v3/kv/range"
        body = (
            b'{"key":"Zm9v","limit":"5","sort_order":"DESCEND","serializable":true,"x":[1.5e+3,null,{"y":"\\u00e9"}]}'
        )
        for end in range(len(body)):
            self.assert_same_verdict(path, body[:end])
        dice = random.Random(35)
        for _ in range(400):
            place = dice.randrange(len(body))
            self.assert_same_verdict(path, body[:place] + bytes((dice.randrange(256),)) + body[place + 1 :])

    def test_accepted_bodies_mean_the_same(self) -> None:
        """For unusual but valid bodies, etcd stores the same value that we read from them."""
        for comparison, connection in self.etcds:
            accepted = 0
            for value in VALUES:
                body = b'{"key":"eAE=","value":' + value + b"}"
                status, _ = self.ask(connection, "/v3/kv/put", body)
                if status != 200:
                    continue
                expected = from_json(body, rpc_pb2.PutRequest)
                _, answer = self.ask(connection, "/v3/kv/range", b'{"key":"eAE="}')
                (kv,) = from_json(answer, rpc_pb2.RangeResponse).kvs
                self.assertEqual((kv.key, kv.value), (expected.key, expected.value), f"{comparison.version} {body!r}")
                accepted += 1
            self.assertGreater(accepted, 0)

    def test_answers_are_written_byte_for_byte(self) -> None:
        """If we parse one of etcd's responses and write it again, the bytes are equal. etcd 3.7 may add spaces."""
        name = b'<a&b>\\u2028\\u007f\\u00e9\\ud83d\\ude00\\n\\u0001\\"\\\\/'
        requests: list[tuple[str, bytes, type[Message]]] = [
            ("/v3/kv/put", b'{"key":"AAH/","value":"YmFy","lease":"0"}', rpc_pb2.PutResponse),
            ("/v3/kv/put", b'{"key":"AAH/","prev_kv":true}', rpc_pb2.PutResponse),
            ("/v3/kv/range", b'{"key":"AA==","range_end":"AA=="}', rpc_pb2.RangeResponse),
            ("/v3/kv/range", b'{"key":"AA==","range_end":"AA==","limit":1}', rpc_pb2.RangeResponse),
            (
                "/v3/kv/txn",
                b'{"compare":[{"key":"eg==","version":"0"}],"success":[{"request_txn":{"success":[{"request_put":{"key":"eg=="}}]}},'
                b'{"request_range":{"key":"eg=="}},{"request_delete_range":{"key":"eQ=="}}]}',
                rpc_pb2.TxnResponse,
            ),
            ("/v3/kv/deleterange", b'{"key":"AA==","range_end":"AA==","prev_kv":true}', rpc_pb2.DeleteRangeResponse),
            ("/v3/lease/grant", b'{"TTL":60,"ID":7}', rpc_pb2.LeaseGrantResponse),
            ("/v3/lease/leases", b"", rpc_pb2.LeaseLeasesResponse),
            ("/v3/auth/user/add", b'{"name":"' + name + b'","password":"x"}', rpc_pb2.AuthUserAddResponse),
            ("/v3/auth/user/list", b"", rpc_pb2.AuthUserListResponse),
            ("/v3/auth/role/add", b'{"name":"r"}', rpc_pb2.AuthRoleAddResponse),
            (
                "/v3/auth/role/grant",
                b'{"name":"r","perm":{"permType":"READWRITE","key":"YQ=="}}',
                rpc_pb2.AuthRoleGrantPermissionResponse,
            ),
            ("/v3/auth/role/get", b'{"role":"r"}', rpc_pb2.AuthRoleGetResponse),
            ("/v3/auth/status", b"", rpc_pb2.AuthStatusResponse),
            ("/v3/cluster/member/list", b"", rpc_pb2.MemberListResponse),
            ("/v3/maintenance/status", b"", rpc_pb2.StatusResponse),
            ("/v3/maintenance/hash", b"", rpc_pb2.HashResponse),
            ("/v3/maintenance/alarm", b'{"action":"ACTIVATE","alarm":"NOSPACE"}', rpc_pb2.AlarmResponse),
            ("/v3/maintenance/alarm", b'{"action":"DEACTIVATE","alarm":1}', rpc_pb2.AlarmResponse),
        ]  # fmt: skip
        for comparison, connection in self.etcds:
            for path, body, message_type in requests:
                status, answer = self.ask(connection, path, body)
                self.assertEqual(status, 200, answer)
                written = to_json(from_json(answer, message_type))
                self.assertEqual(_pairs(written.decode()), _pairs(answer.decode()))
                if comparison.version == REFERENCE:
                    self.assertEqual(written, answer)
