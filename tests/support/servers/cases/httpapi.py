"""The base class of tests that use the HTTP API of real processes."""

import re
from collections.abc import Callable
from typing import Final

from tests.support.clients.curl import FOR_EVER, Curl, Response, Transfer
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import ServerProcess
from twistedkv.pb import rpc_pb2 as pb

CREATE_ONLY: Final = ("-H", "If-None-Match: *")
ABSENT: Final = '"0"'  # The entity tag of a key that does not exist.
# A member with these options keeps its leader on a machine that pauses.
PATIENT: Final = ("--election-timeout", "50000")

_FINISHED_READS: Final = re.compile(r'^grpc_server_handled_total\{(?=.*"OK")(?=.*"Range").*\} (\S+)$', re.MULTILINE)


def if_match(etag: str) -> tuple[str, str]:
    """The options of curl for this condition."""
    return "-H", f"If-Match: {etag}"


def if_none_match(etag: str) -> tuple[str, str]:
    """The options of curl for this condition."""
    return "-H", f"If-None-Match: {etag}"


def next_page(response: Response) -> str | None:
    """The target in ``Link``, if there is one."""
    link = re.fullmatch(r'<(.*)>; rel="next"', response.fields.get("Link", ""))
    return link and link[1]


def when_available(request: Callable[[], Response]) -> Response:
    """Repeat a request while its status is 503, as it is during an election."""
    responses: list[Response] = []

    def is_answered() -> bool:
        responses.append(request())
        return responses[-1].status != 503

    until("the member is available", is_answered)
    return responses[-1]


def when_served[T](attempt: Callable[[], T]) -> T:
    """Repeat something that fails during an election, and return its result."""
    results: list[T] = []

    def succeeds() -> bool:
        results.append(attempt())
        return True

    until("a member serves the request", succeeds)
    return results[0]


class HTTPCase(ServerCase):
    """Runs curl against servers."""

    def curl(self, server: ServerProcess, *options: str) -> Curl:
        """A client of a server, with these options in each request."""
        return Curl(
            address=server.endpoint,
            tls=server.tls,
            directory=self.directory,
            add_cleanup=self.addCleanup,
            options=options,
        )

    def poll(self, curl: Curl, target: str, etag: str) -> Transfer:
        """Start a long poll, and wait until the member has read for it. Nobody else may read there meanwhile."""

        def reads() -> float:
            return sum(map(float, _FINISHED_READS.findall(curl.get("/metrics").body.decode())))

        before = reads()
        transfer = curl.begin(f"{target}{'&' if '?' in target else '?'}{FOR_EVER}", *if_none_match(etag))
        until("the poll waits", lambda: transfer.is_over or reads() > before)
        return transfer

    def leases_of(self, server: ServerProcess) -> list[str]:
        """The IDs of all leases, as in ``KV-Lease``."""
        return [f"{each.ID:016x}" for each in self.client(server).call(pb.LeaseLeasesRequest()).message.leases]

    def check_all_requests(self, curl: Curl, other: Curl) -> None:
        """Make each kind of request once, on a store without keys. Afterwards it has only ``flags/dark-mode``.

        Args:
            other: makes some of the changes and heartbeats; it may belong to another member.
        """
        self._check_keys(curl, other)
        self._check_lock(curl, other)
        self._check_directories(curl)
        self._check_waiting(curl, other)
        self.assertEqual(curl.get("/openapi.json").json()["openapi"][:3], "3.1")

    def _check_keys(self, curl: Curl, other: Curl) -> None:
        key = "/kv/flags/dark-mode"
        first = curl.put(key, b"a=b&c\r\n\0\xff", *CREATE_ONLY)
        self.assertEqual(first.status, 201)
        self.assertEqual(other.get(key).body, b"a=b&c\r\n\0\xff")
        self.assertEqual(curl.put(key, b"", *CREATE_ONLY).problem, (412, "precondition-failed"))
        second = other.put(key, b"off", *if_match(first.etag))
        self.assertEqual(second.status, 200)
        self.assertEqual(curl.delete(key, *if_match(first.etag)).problem, (412, "precondition-failed"))
        self.assertEqual(curl.get(key, *if_none_match(second.etag)).status, 304)
        self.assertEqual(curl.get(f"{key}?rev={first.fields['KV-Revision']}").etag, first.etag)
        head = curl.get(key, "--head")
        self.assertEqual((head.etag, head.fields["Content-Length"]), (second.etag, "3"))
        put = {"op": "put", "key": "flags/dark-mode", "value": "on"}
        transaction = {"if": [{"key": "flags/dark-mode", "value": "off"}], "then": [put]}
        self.assertEqual([curl.transact(transaction).json()["succeeded"] for _ in range(2)], [True, False])
        self.assertEqual([curl.put("/kv/other").status for _ in range(2)], [201, 200])
        self.assertEqual([curl.delete("/kv/other").status for _ in range(2)], [204, 404])

    def _check_lock(self, curl: Curl, other: Curl) -> None:
        lock = "/kv/lock?ttl=1h"
        taken = curl.put(lock, b"me", *CREATE_ONLY)
        self.assertEqual(taken.status, 201)
        self.assertEqual(other.put(lock, b"you", *CREATE_ONLY).status, 412)
        for each in (other, curl):
            beat = each.put(lock, b"me", *if_match(taken.etag))
            self.assertEqual((beat.status, beat.etag), (200, taken.etag))
            self.assertEqual(beat.fields["KV-Lease"], taken.fields["KV-Lease"])
        self.assertIn(int(curl.get("/kv/lock").fields["KV-TTL"]), range(1800, 3602))
        self.assertEqual(other.delete("/kv/lock", *if_match(taken.etag)).status, 204)

    def _check_directories(self, curl: Curl) -> None:
        keys = ["tree/a", "tree/b/c", "tree/d"]
        curl.transact({"then": [{"op": "put", "key": key, "value": "1"} for key in keys]})
        level = curl.get("/kv/tree/").json()
        self.assertEqual([each["key"] for each in level["keys"]], ["tree/a", "tree/d"])
        self.assertEqual(level["folders"], [{"prefix": "tree/b/"}])
        first = curl.get("/kv/tree/?recursive&limit=2")
        self.assertEqual(curl.delete("/kv/tree/").problem, (400, "invalid-request"))
        self.assertEqual(curl.delete("/kv/tree/?recursive").json(), {"deleted": 3})
        second = curl.get(next_page(first))
        self.assertEqual([each["key"] for page in (first, second) for each in page.json()["keys"]], keys)

    def _check_waiting(self, curl: Curl, other: Curl) -> None:
        stream = curl.stream("/kv/jobs/")
        empty = other.get("/kv/jobs/").etag
        self.assertEqual(curl.get("/kv/jobs/?wait=50ms", *if_none_match(empty)).status, 304)
        of_directory, of_key = self.poll(curl, "/kv/jobs/", empty), self.poll(curl, "/kv/jobs/1", ABSENT)
        other.put("/kv/jobs/1", b"new")
        self.assertEqual(of_key.response().body, b"new")
        self.assertEqual([each["value"] for each in of_directory.response().json()["keys"]], ["new"])
        other.delete("/kv/jobs/1")
        stream.wait_for_event("delete")
        self.assertEqual(stream.changes(), [("put", "jobs/1"), ("delete", "jobs/1")])
        stream.kill()
