"""POST /txn."""

import json
from typing import Any

from tests.support.members.rest import Response, RestCase
from twistedkv.api.rest.transactions import parse_transaction
from twistedkv.errors import TooManyOpsError


class TransactionTests(RestCase):
    def txn(self, **members: Any) -> Response:
        body = {name.rstrip("_"): value for name, value in members.items()}
        return self.http("POST", "/txn", body=json.dumps(body).encode())

    def test_operations_run_in_order_at_one_revision(self) -> None:
        """The operations of a transaction run in order, at one revision."""
        self.put("/kv/d/1")
        self.put("/kv/d/2")
        then = [
            {"op": "get", "key": "a"},
            {"op": "put", "key": "a", "value_base64": "/w=="},
            {"op": "get", "key": "a"},
            {"op": "delete", "prefix": "d/"},
            {"op": "delete", "key_base64": "/w=="},
        ]
        pair = {"key": "a", "value_base64": "/w==", "mod_revision": 4, "create_revision": 4, "version": 1}
        results = [
            {"op": "get", "exists": False},
            {"op": "put"},
            {"op": "get", "exists": True, **pair},
            {"op": "delete", "deleted": 2},
            {"op": "delete", "deleted": 0},
        ]
        self.assertEqual(self.txn(then=then).json, {"succeeded": True, "revision": 4, "results": results})
        self.assertEqual(self.txn().json, {"succeeded": True, "revision": 4, "results": []})

    def test_conditions(self) -> None:
        """The status is 200 whichever list runs."""
        self.put("/kv/a")
        self.put("/kv/a", b"m")
        for condition, holds in (
            ({"value": "m"}, True),
            ({"value": ""}, False),
            ({"value": "n", "operator": "<"}, True),
            ({"mod_revision": 3}, True),
            ({"mod_revision": 3.0, "operator": "!="}, False),
            ({"create_revision": 2}, True),
            ({"version": 2, "operator": ">"}, False),
            ({"exists": True}, True),
            ({"exists": False}, False),
            ({"key": "b", "exists": False}, True),
        ):
            answer = self.txn(if_=[{"key": "a", **condition}], else_=[{"op": "get", "key": "a"}]).json
            self.assertEqual((answer["succeeded"], len(answer["results"])), (holds, 0 if holds else 1), condition)

    def test_large_results(self) -> None:
        self.put("/kv/a", b"x" * 700_000)
        results = self.txn(then=[{"op": "get", "key": "a"}] * 4).json["results"]
        self.assertEqual([len(each["value"]) for each in results], [700_000] * 4)

    def test_unread_results_count(self) -> None:
        """The limits of reads know the JSON that a client does not read, also of a transaction that writes."""
        self.put("/kv/a", bytes(500_000))
        body = json.dumps({"then": [{"op": "put", "key": "b", "value": ""}, *[{"op": "get", "key": "a"}] * 3]})
        for connection in (self.connect(), self.connect()):
            connection.begin("POST", "/txn", body=body.encode())
            connection.protocol.pauseProducing()
            self.pass_time(0.5)
        self.assertGreater(self.member.member.requests.read_memory.large.held_bytes, 3 * 6 * 500_000)

    def test_files_as_people_save_them(self) -> None:
        text = '{\r\n"then": [{"op": "put", "key": "a", "value": "ä"}]\r\n}\r\n'
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            self.http("DELETE", "/kv/a")
            self.http("POST", "/txn", body=text.encode(encoding))
            self.assertEqual(self.get("/kv/a").body, "ä".encode())

    def test_malformed(self) -> None:
        """A mistake never makes a transaction run without its condition."""
        put = '{"op": "put", "key": "a", "value": ""}'
        conditions = (
            *("[]", "{}", '{"key": "a"}', '{"key": "", "exists": true}', '{"key": "a", "exists": 1}'),
            *('{"key": "a", "version": "1"}', '{"key": "a", "version": true}', '{"key": "a", "version": -1}'),
            *('{"key": "a", "version": 1.5}', '{"key": "a", "version": NaN}', '{"key": "a", "version": 1e30}'),
            *('{"key": "a", "version": 1, "value": ""}', '{"key": "a", "version": 1, "operator": []}'),
            *('{"key": "\\ud800", "exists": true}', '{"key_base64": "a", "exists": true}'),
            '{"key": "a", "key_base64": "YQ==", "exists": true}',
        )
        operations = (
            *('{"key": "a"}', '{"op": "put", "key": "a"}', '{"op": "put", "key": "a", "value": 1}'),
            *('{"op": "delete", "prefix": ""}', '{"op": "delete", "prefix": "a", "key": "b"}'),
        )
        bodies = [
            *("", "[]", "{", "[" * 2000, '{"if": {}}', '{"compare": []}', '{"if": [], "if": []}', '{"\\ud800": 1}'),
            *(f'{{"if": [{each}], "then": [{put}]}}' for each in conditions),
            *(f'{{"then": [{each}]}}' for each in operations),
        ]
        for body in (b"\xff{}", *map(str.encode, bodies)):
            response = self.http("POST", "/txn", body=body)
            self.assertEqual((response.status, response.json.get("code")), (400, "invalid-request"), body)
        twice = f'{{"then": [{put}, {put}]}}'.encode()
        self.assert_problem(self.http("POST", "/txn", body=twice), 422, "contradictory")
        self.assertEqual(self.http("POST", "/txn", 'If-Match: "1"', body=b"{}").status, 400)
        self.assertEqual(self.member.store.revision, 1)

    def test_limit(self) -> None:
        """Too many items are refused before they are parsed, but what is inside strings does not count."""
        condition = {"key": "a", "value": '[{"\\",' * 50, "operator": "!="}
        puts = [{"op": "put", "key": str(number), "value": '[{"\\",' * 50} for number in range(129)]
        self.assertEqual(self.txn(if_=[condition] * 128, then=puts[1:], else_=puts[1:]).status, 200)
        self.assertRaises(TooManyOpsError, parse_transaction, b'{"if": [' + b"{}," * 10_000 + b"no JSON", 128)
        self.assert_problem(self.txn(then=[{"op": "get", "key": "a"}] * 129), 413, "too-large")
