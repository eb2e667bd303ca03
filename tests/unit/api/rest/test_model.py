"""Random requests by HTTP and gRPC to one member, compared with :mod:`tests.support.storage.kvmodel` and HTTP's rules.

After each step, the member must have exactly the model's leases, each open long poll must be answered if and only if
its state differs, and each stream that is read must have all changes. ``TWISTEDKV_SCALE`` multiplies the seeds.
"""

import json
import os
import traceback
from base64 import b64encode
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from math import ceil
from random import Random
from typing import Any, NamedTuple
from urllib.parse import quote, quote_plus

from twisted.python.monkey import MonkeyPatcher
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members import station
from tests.support.members.rest import STREAM, STREAM_TYPE, Connection, Event, Response, RestMember
from tests.support.selection import slow
from tests.support.storage.kvmodel import KeyChange, Model
from twistedkv.api.rest import directories
from twistedkv.api.rest.watching import streams
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.scheduling.slices import SLICE, SliceSize
from twistedkv.scheduling.turns import Slicer
from twistedkv.server import builder
from twistedkv.server.core.leaseclock import SCAN_S

SEEDS = range(8 * int(os.environ.get("TWISTEDKV_SCALE", "1")))
STEPS = 200

KEYS = (
    *(b"a", b"a/", b"a/b", b"a/b/", b"a/b/c", b"a/b/d", b"a/b0", b"a//b", b"a/.", b"a/../b", b"a/c d+e", b"a0", b"a.b"),
    *(b"/", b"//", b"/a", b"..", b"../a", b"%", b"%2F", b"a%2Fb", b"?x=1&y#z", b"\\/\r\n", "é/😀".encode()),
    *(b"\0", b"a/\0", b"a/\xff", b"a/\xff/b", b"\xff", b"\xff/\xff", b"\xff\xff"),
)
PREFIXES = (b"", b"", b"a/", b"a/", b"a", b"a/b/", b"a/b", b"a//", b"/", b"../", b"%", b"\xc3", b"\xff", b"a/\xff")
VALUES = (b"", b"1", b"2", b'"\\\n\ndata: x\r', "ü".encode(), b"\xff\0", b"v" * 300)

MIN_TTL_S = 2  # The minimum TTL with the default election timeout.
MAX_REQUEST_BYTES = 20_000
FRAGMENT_BYTES = 40  # The watch service divides larger responses, even within a revision.
SLICE_PAUSE_S = 1e-6
# Time passes in rounds. Requests come just after a scan for expired leases, and polls end between two scans.
REQUESTS_AT_S = 0.01
POLLS_ENDED_AT_S = 0.8 * SCAN_S
WAITS_S = (0.4 * SCAN_S, 2.4 * SCAN_S, 3600)

Document = dict[str, Any]


class SlicedMember(RestMember):
    """A member that does one slice of work at a time, so that a test can act between two slices."""

    def turn(self) -> None:
        """Do all slices."""
        self.clock.advance(0)
        while any(call.getTime() <= self.clock.seconds() + 2 * SLICE_PAUSE_S for call in self.clock.getDelayedCalls()):
            self.clock.advance(SLICE_PAUSE_S)


class Subject(NamedTuple):
    """A key or a directory."""

    name: bytes
    is_directory: bool = False
    is_recursive: bool = False

    def has(self, key: bytes) -> bool:
        return key.startswith(self.name) if self.is_directory else key == self.name


class Condition(NamedTuple):
    """The header fields of a conditional request, and which of them hold (RFC 9110 §13.1)."""

    headers: list[str]
    match: bool
    none_match: bool


@dataclass
class Lease:
    ttl_s: int
    end_s: float
    owner: bytes | None = None  # the key for whose ``ttl`` it was granted


@dataclass
class Poll:
    connection: Connection
    subject: Subject
    known: list[KeyValue]
    end_s: float


@dataclass
class Stream:
    connection: Connection
    subject: Subject
    last_id: str
    is_read: bool = True


@dataclass
class Listing:
    """A directory of which the client has read some pages."""

    subject: Subject
    revision: int
    limit: int
    target: str = ""  # of the next page
    entries: list[Document] = field(default_factory=list)  # that are still to come


def text(name: str, data: bytes) -> Document:
    """The JSON member for these bytes."""
    is_text = data.decode(errors="ignore").encode() == data
    return {name: data.decode()} if is_text else {f"{name}_base64": b64encode(data).decode()}


def entry(pair: KeyValue) -> Document:
    """The JSON for a key."""
    numbers = {name: getattr(pair, name) for name in ("mod_revision", "create_revision", "version")}
    lease = {"lease": f"{pair.lease:016x}"} if pair.lease else {}
    return text("key", pair.key) | text("value", pair.value) | numbers | lease


def deletion(keys: list[bytes]) -> pb.TxnRequest:
    """Deletes these keys at one revision."""
    return pb.TxnRequest(success=[pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key)) for key in keys])


def without_warning(response: Response) -> dict[str, Any]:
    return {name: value for name, value in response.json.items() if name != "warning"}


def revision_of(response: Response) -> int:
    return int(response.headers["kv-revision"])


class Run:
    """One seed.

    Attributes:
        seen: how often each rare case has happened.
    """

    def __init__(self, case: SynchronousTestCase, member: SlicedMember, random: Random) -> None:
        self.seen: Counter[str] = Counter()
        self.equal = case.assertEqual
        self.true = case.assertTrue
        self.member = member
        self.random = random
        self.keys = random.sample(KEYS, random.choice([3, 12, len(KEYS)]))
        self.leases: dict[int, Lease] = {}
        self.model = Model(self.leases)
        self.polls: list[Poll] = []
        self.streams: list[Stream] = []
        self.listings: list[Listing] = []
        self.tags: dict[tuple[bytes, str], list[KeyValue]] = {}  # the state of each directory with each ETag
        self.scan_s = 0.0  # of the last scan for expired leases

    def run(self) -> None:
        weights = {
            self.put: 16,
            self.put_with_ttl: 10,
            self.race_for_a_key: 2,
            self.delete: 4,
            self.delete_directory: 2,
            self.transact: 8,
            self.change_by_grpc: 8,
            self.use_lease_by_grpc: 4,
            self.compact: 2,
            self.get: 8,
            self.begin_listing: 8,
            self.continue_listing: 10,
            self.pass_time: 8,
            self.begin_poll: 8,
            self.leave_poll: 1,
            self.begin_stream: 4,
            self.disturb_stream: 4,
        }
        self.advance_to(REQUESTS_AT_S)
        for step in self.random.choices(list(weights), list(weights.values()), k=STEPS):
            step()
            self.check()
        self.finish()

    def check(self) -> None:
        listed = self.member.answer("LeaseLeases", pb.LeaseLeasesRequest())
        self.equal({each.ID for each in listed.leases}, set(self.leases))
        self.equal(listed.header.revision, self.model.revision)
        self.polls = [poll for poll in self.polls if self.is_still_open(poll)]
        self.streams = [stream for stream in self.streams if not stream.is_read or self.read_stream(stream)]

    def finish(self) -> None:
        """Once the clients have left and the TTLs have passed, the member keeps nothing for them."""
        for stream in self.streams:
            self.set_reading(stream, True)
        while self.leases:
            self.pass_time()
            self.check()
        self.check()
        for each in (*self.polls, *self.streams):
            each.connection.close()
        pairs = self.member.answer("Range", pb.RangeRequest(key=b"\0", range_end=b"\0")).kvs
        self.equal(list(pairs), self.pairs(Subject(b"", True)))
        self.equal(self.member.hub.watch_bytes, 0)

    # --- the model -----------------------------------------------------------------------------------

    @property
    def now_s(self) -> float:
        return self.member.clock.seconds()

    def pairs(self, subject: Subject, revision: int = 0) -> list[KeyValue]:
        return [pair for key, pair in self.model.live(revision or self.model.revision).items() if subject.has(key)]

    def pair(self, key: bytes, revision: int = 0) -> KeyValue:
        """Empty if the key does not exist."""
        return self.model.live(revision or self.model.revision).get(key, KeyValue())

    def keys_of(self, lease_id: int) -> list[bytes]:
        return [key for key, pair in self.model.live(self.model.revision).items() if pair.lease == lease_id]

    def revoke(self, lease_id: int) -> None:
        self.model.txn(deletion(self.keys_of(lease_id)))
        del self.leases[lease_id]

    def release(self, before: KeyValue) -> None:
        """A PUT or DELETE revokes the lease that was granted for the key, unless any key still has that lease."""
        if before.lease and self.leases[before.lease].owner == before.key and not self.keys_of(before.lease):
            self.seen["lease released"] += 1
            self.revoke(before.lease)

    # --- random requests -----------------------------------------------------------------------------

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def any_key(self) -> bytes:
        return self.random.choice(self.keys)

    def any_directory(self) -> Subject:
        return Subject(self.random.choice(PREFIXES), True, self.chance(0.5))

    def any_subject(self) -> Subject:
        return self.any_directory() if self.chance(0.6) else Subject(self.any_key())

    def any_revision(self) -> int:
        """Mostly one that can be read."""
        return self.random.randint(max(self.model.compacted - 2, 1), self.model.revision + 1)

    def any_condition(self, tag: str | None) -> Condition:
        """For a resource with this ETag; None if it does not exist."""
        headers, results = [], {"If-Match": True, "If-None-Match": True}
        with_leading_zero = (tag or '"0"').replace('"', '"0', 1)
        others = ['"0"', '"1"', '"x"', f'"{self.model.revision + 1}"', with_leading_zero]
        own = [tag, tag, tag, f"W/{tag}"] if tag else []
        for name in results:
            if self.chance(0.25):
                tags = ["*"] if self.chance(0.3) else self.random.sample(own + others, self.random.choice([1, 1, 3]))
                headers.append(f"{name}: {', '.join(tags)}")
                matches = tag is not None and (tags == ["*"] or tag in tags or f"W/{tag}" in tags)
                results[name] = matches or (tag is None and '"0"' in tags) if name == "If-Match" else not matches
        return Condition(headers, results["If-Match"], results["If-None-Match"])

    def condition_for(self, pair: KeyValue) -> Condition:
        return self.any_condition(f'"{pair.mod_revision}"' if pair.version else None)

    def target(self, subject: Subject, **parameters: object) -> str:
        """Any of the ways to name a key or a directory. Parameters that are 0 are left out."""
        name, query = subject.name, [f"{each}={value}" for each, value in parameters.items() if value]
        escape = self.random.choice([quote, partial(quote, safe="")])
        if subject.is_directory:
            cut = name.rfind(b"/") + 1 if self.chance(0.7) else 0
            path = f"/kv/{escape(name[: cut - 1])}/" if cut else "/kv/"
            query += [f"prefix={quote_plus(name[cut:])}"] if name[cut:] else []
            query += ["recursive"] if subject.is_recursive else []
        elif self.chance(0.3):
            path = "/kv"
            query.append(f"key={quote_plus(name)}")
        else:
            path = f"/kv/{escape(name[:-1])}{quote(name[-1:], safe='')}"
        return f"{path}?{'&'.join(query)}" if query else path

    def begin(self, method: str, target: str, *headers: str, body: bytes = b"") -> Connection:
        connection = Connection(self.member)
        connection.begin(method, target, *headers, body=body)
        return connection

    def response_on(self, connection: Connection) -> Response:
        response = connection.response()
        connection.close()
        assert response is not None, "no response"
        return response

    def http(self, method: str, target: str, *headers: str, body: bytes = b"") -> Response:
        return self.response_on(self.begin(method, target, *headers, body=body))

    @contextmanager
    def overtaken(self, probability: float = 0.5) -> Iterator[None]:
        """Perhaps change keys while the requests of the block are between two slices, or wait for the database."""
        if not self.chance(probability):
            yield
            return
        self.member.station.slow_database()
        yield
        self.member.clock.pump([SLICE_PAUSE_S] * self.random.randrange(8))
        self.change_by_grpc()

    # --- changes by HTTP -----------------------------------------------------------------------------

    def is_refused(self, condition: Condition, before: KeyValue, response: Response) -> bool:
        if condition.match and condition.none_match:
            return False
        self.equal(response.status, 412)
        self.equal(response.headers.get("etag"), f'"{before.mod_revision}"' if before.version else None)
        return True

    def check_written(self, before: KeyValue, key: bytes, response: Response) -> None:
        self.equal(response.status, 200 if before.version else 201)
        self.equal((response.etag, revision_of(response)), (f'"{self.pair(key).mod_revision}"', self.model.revision))
        self.release(before)

    def put(self) -> None:
        key, value = self.any_key(), self.random.choice(VALUES)
        before = self.pair(key)
        condition = self.condition_for(before)
        response = self.http("PUT", self.target(Subject(key)), *condition.headers, body=value)
        if not self.is_refused(condition, before, response):
            self.model.put(pb.PutRequest(key=key, value=value))
            self.check_written(before, key, response)

    def put_with_ttl(self) -> None:
        owners = [lease.owner for lease in self.leases.values() if lease.owner]
        key = self.random.choice(owners) if owners and self.chance(0.6) else self.any_key()
        before = self.pair(key)
        if before.lease and self.leases[before.lease].end_s < self.now_s + REQUESTS_AT_S:
            return  # the heartbeat would wait for the lease's revocation; the simulation has that case
        value = before.value if self.chance(0.6) else self.random.choice(VALUES)
        ttl_s = self.random.choice([1, 2, 2, 2.5])
        condition = self.condition_for(before)
        response = self.http("PUT", self.target(Subject(key), ttl=f"{ttl_s}s"), *condition.headers, body=value)
        if not self.is_refused(condition, before, response):
            self.written_with_ttl(key, value, max(ceil(ttl_s), MIN_TTL_S), response)

    def written_with_ttl(self, key: bytes, value: bytes, ttl_s: int, response: Response) -> None:
        before, lease_id = self.pair(key), int(response.headers["kv-lease"], 16)
        old = self.leases.get(before.lease)
        is_heartbeat = old is not None and old.owner == key and old.ttl_s == ttl_s
        self.true(lease_id == before.lease if is_heartbeat else lease_id not in self.leases)
        self.equal(response.headers["kv-ttl"], str(ttl_s))
        self.leases[lease_id] = Lease(ttl_s, self.now_s + ttl_s, key)
        if is_heartbeat and value == before.value:
            self.seen["heartbeat"] += 1
        else:
            self.model.put(pb.PutRequest(key=key, value=value, lease=lease_id))
        self.check_written(before, key, response)

    def race_for_a_key(self) -> None:
        """Of several clients that create a key at the same moment, one wins. The others leave no lease behind."""
        key, values = self.any_key(), self.random.sample(VALUES, 3)
        target = self.target(Subject(key), ttl=MIN_TTL_S)
        connections = [self.begin("PUT", target, "If-None-Match: *", body=value) for value in values]
        responses = dict(zip(values, map(self.response_on, connections), strict=True))
        winners = [value for value, response in responses.items() if response.status != 412]
        self.equal(len(winners), 0 if self.pair(key).version else 1)
        for value in winners:
            self.written_with_ttl(key, value, MIN_TTL_S, responses[value])

    def delete(self) -> None:
        key = self.any_key()
        before = self.pair(key)
        condition = self.condition_for(before)
        response = self.http("DELETE", self.target(Subject(key)), *condition.headers)
        if not self.is_refused(condition, before, response):
            self.model.txn(deletion([key]))
            self.equal((response.status, revision_of(response)), (204 if before.version else 404, self.model.revision))
            self.release(before)

    def delete_directory(self) -> None:
        subject = self.any_directory()
        tag = self.tag_of(subject)
        if self.chance(0.3):
            self.change_by_grpc()
            self.check()
        condition = self.any_condition(self.tag_of(subject))
        if not condition.headers and self.chance(0.5):
            condition = Condition([f"If-Match: {tag}"], self.tags[subject.name, tag] == self.pairs(subject), True)
        response = self.http("DELETE", self.target(subject), *condition.headers)
        if not subject.is_recursive:
            self.equal(response.status, 400)
        elif not (condition.match and condition.none_match):
            self.equal(response.status, 412)
        else:
            keys = [pair.key for pair in self.pairs(subject)]
            self.model.txn(deletion(keys))
            self.equal(
                (without_warning(response), revision_of(response)), ({"deleted": len(keys)}, self.model.revision)
            )

    def transact(self) -> None:
        request = pb.TxnRequest()
        body = {
            "if": [self.any_compare(request.compare.add()) for _ in range(self.random.randrange(3))],
            "then": self.any_operations(request.success),
            "else": self.any_operations(request.failure),
        }
        response = self.http("POST", "/txn", body=json.dumps(body).encode())
        expected = self.model.txn(request)
        results: list[Document] = []
        for each in expected.responses:
            if each.HasField("response_put"):
                results.append({"op": "put"})
            elif each.HasField("response_delete_range"):
                results.append({"op": "delete", "deleted": each.response_delete_range.deleted})
            else:
                pairs = each.response_range.kvs
                results.append({"op": "get", "exists": bool(pairs)} | (entry(pairs[0]) if pairs else {}))
        self.equal(
            without_warning(response),
            {"succeeded": expected.succeeded, "revision": self.model.revision, "results": results},
        )

    def any_compare(self, compare: pb.Compare) -> Document:
        """Fill in a compare, and return its JSON."""
        compare.key = self.any_key()
        pair, document = self.pair(compare.key), text("key", compare.key)
        target = self.random.choice(["exists", "value", "version", "mod_revision", "create_revision"])
        if target == "exists":
            exists = self.chance(0.5)
            compare.target, compare.result = compare.CREATE, compare.NOT_EQUAL if exists else compare.EQUAL
            return document | {"exists": exists}
        results = {"=": compare.EQUAL, "!=": compare.NOT_EQUAL, "<": compare.LESS, ">": compare.GREATER}
        document["operator"] = self.random.choice(list(results))
        compare.result = results[document["operator"]]
        compare.target = getattr(compare, target.removesuffix("_revision").upper())
        if target == "value":
            compare.value = self.random.choice([pair.value, *VALUES[:3]])
            return document | text("value", compare.value)
        number = max(getattr(pair, target) + self.random.choice([-1, 0, 0, 1]), 0)
        setattr(compare, target, number)
        return document | {target: number}

    def any_operations(self, operations: Any) -> list[Document]:
        """Add operations that change no key twice, and return their JSON."""
        documents: list[Document] = []
        prefix = self.random.choice([b"a/", b"a/b", b"/", b"%"]) if self.chance(0.15) else None
        if prefix is not None:
            end = prefix[:-1] + bytes([prefix[-1] + 1])
            operations.add(request_delete_range=pb.DeleteRangeRequest(key=prefix, range_end=end))
            documents.append({"op": "delete"} | text("prefix", prefix))
        for key in self.random.sample(self.keys, self.random.randrange(min(len(self.keys), 6) + 1)):
            kind = self.random.choice(["put", "put", "put", "delete", "get"])
            if kind == "get" or (prefix is not None and key.startswith(prefix)):
                operations.add(request_range=pb.RangeRequest(key=key))
                documents.append({"op": "get"} | text("key", key))
            elif kind == "delete":
                operations.add(request_delete_range=pb.DeleteRangeRequest(key=key))
                documents.append({"op": "delete"} | text("key", key))
            else:
                value = self.random.choice(VALUES)
                operations.add(request_put=pb.PutRequest(key=key, value=value))
                documents.append({"op": "put"} | text("key", key) | text("value", value))
        return documents

    # --- gRPC and time -------------------------------------------------------------------------------

    def change_by_grpc(self) -> None:
        """Its puts may use any lease, also one that was granted for the ``ttl`` of another key."""
        request = pb.TxnRequest()
        self.any_operations(request.success)
        for operation in request.success:
            if operation.HasField("request_put") and self.leases and self.chance(0.3):
                operation.request_put.lease = self.random.choice(list(self.leases))
        call = self.member.call("Txn", request)
        self.member.station.worker.release()
        self.member.turn()
        self.true(call.sent, call.error)
        self.model.txn(request)

    def use_lease_by_grpc(self) -> None:
        if self.leases and self.chance(0.3):
            lease_id = self.random.choice(list(self.leases))
            self.member.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id))
            self.revoke(lease_id)
        else:
            lease_id = self.member.answer("LeaseGrant", pb.LeaseGrantRequest(TTL=MIN_TTL_S)).ID
            self.leases[lease_id] = Lease(MIN_TTL_S, self.now_s + MIN_TTL_S)
            put = pb.PutRequest(key=self.any_key(), value=b"1", lease=lease_id)
            self.member.answer("Put", put)
            self.model.put(put)

    def compact(self) -> None:
        revision = self.model.revision - self.random.choice([0, 1, 5, 20])
        if revision > max(self.model.compacted, 0):
            self.member.answer("Compact", pb.CompactionRequest(revision=revision))
            self.model.compact(revision)

    def advance_to(self, moment_s: float) -> None:
        self.member.clock.advance(moment_s - self.now_s)
        self.member.turn()

    def pass_time(self) -> None:
        """Go on until just after the next scan for expired leases."""
        self.advance_to(self.scan_s + POLLS_ENDED_AT_S)
        self.check()
        self.scan_s += SCAN_S
        self.advance_to(self.scan_s + REQUESTS_AT_S / 2)
        self.advance_to(self.scan_s + REQUESTS_AT_S)
        expired = [lease_id for lease_id, lease in self.leases.items() if lease.end_s <= self.scan_s]
        while expired:
            # The member chooses the order of the leases that expire together.
            lease_id = next(each for each in expired if self.is_revoked_next(each))
            self.seen["key expired"] += len(self.keys_of(lease_id))
            expired.remove(lease_id)
            self.revoke(lease_id)

    def is_revoked_next(self, lease_id: int) -> bool:
        requests = [pb.RangeRequest(key=key, revision=self.model.revision + 1) for key in self.keys_of(lease_id)]
        return not any(self.member.answer("Range", request).kvs for request in requests)

    # --- reads ---------------------------------------------------------------------------------------

    def is_unreadable(self, revision: int, response: Response) -> bool:
        """Check the refusal of a revision that is compacted or in the future."""
        if revision == 0 or self.model.compacted <= revision <= self.model.revision:
            return False
        self.equal(response.status, 409 if revision > self.model.revision else 410)
        return True

    def get(self) -> None:
        key, revision = self.any_key(), self.any_revision() if self.chance(0.4) else 0
        pair, method = self.pair(key, revision), self.random.choice(["GET", "GET", "HEAD"])
        condition = self.condition_for(pair)
        response = self.http(method, self.target(Subject(key), rev=revision), *condition.headers)
        if self.is_unreadable(revision, response):
            return
        if pair.version and not (condition.match and condition.none_match):
            self.equal((response.status, response.etag), (304 if condition.match else 412, f'"{pair.mod_revision}"'))
            return
        self.equal(revision_of(response), revision or self.model.revision)
        if method == "HEAD" and pair.version:
            self.equal((response.body, int(response.headers["content-length"])), (b"", len(pair.value)))
            response = response._replace(body=pair.value)
        self.check_key(pair, response)
        if pair.lease and not revision:
            self.equal(int(response.headers["kv-lease"], 16), pair.lease)
            self.true(-0.01 < self.leases[pair.lease].end_s - self.now_s - int(response.headers["kv-ttl"]) < 1.01)
        else:
            self.true("kv-ttl" not in response.headers)

    def check_key(self, pair: KeyValue, response: Response) -> None:
        self.equal((response.status, response.etag), (200 if pair.version else 404, f'"{pair.mod_revision}"'))
        if pair.version:
            numbers = [int(response.headers[f"kv-{name}"]) for name in ("mod-revision", "create-revision", "version")]
            self.equal((response.body, numbers), (pair.value, [pair.mod_revision, pair.create_revision, pair.version]))
            self.equal(response.headers["content-type"].startswith("text/plain"), "value" in entry(pair))

    def tag_of(self, subject: Subject) -> str:
        if not subject.is_directory:
            return f'"{self.pair(subject.name).mod_revision}"'
        response = self.http("HEAD", self.target(subject, limit=1))
        self.check_tag(subject, response)
        return response.etag

    def check_tag(self, subject: Subject, response: Response) -> None:
        """A directory has equal ETags if and only if all keys below it are equal."""
        pairs = self.pairs(subject, revision_of(response))
        self.tags.setdefault((subject.name, response.etag), pairs)
        for (name, tag), known in self.tags.items():
            if name == subject.name:
                self.equal(tag == response.etag, known == pairs)

    def listing_of(self, subject: Subject, revision: int, limit: int = 1000) -> Listing:
        listing = Listing(subject, revision, limit)
        for pair in self.pairs(subject, revision):
            folder, slash, _ = pair.key.removeprefix(subject.name).partition(b"/")
            is_inside = slash and not subject.is_recursive
            document = text("prefix", subject.name + folder + slash) if is_inside else entry(pair)
            if document not in listing.entries:
                listing.entries.append(document)
        return listing

    def begin_listing(self) -> None:
        subject, limit = self.any_directory(), self.random.choice([1, 2, 5, 1000])
        revision = self.any_revision() if self.chance(0.3) else 0
        oldest = self.model.revision
        with self.overtaken(0.5 if revision <= oldest else 0):
            connection = self.begin("GET", self.target(subject, rev=revision, limit=limit))
        response = self.response_on(connection)
        if self.is_unreadable(revision, response):
            return
        self.true(revision_of(response) in ([revision] if revision else [oldest, self.model.revision]))
        if not revision:
            self.check_tag(subject, response)
        self.check_page(self.listing_of(subject, revision_of(response), limit), response)

    def continue_listing(self) -> None:
        """Keys may have changed since the first page."""
        if self.listings:
            listing = self.listings.pop(0)
            with self.overtaken():
                connection = self.begin("GET", listing.target)
            response = self.response_on(connection)
            if not self.is_unreadable(listing.revision, response):
                self.seen["page of an old revision"] += listing.revision < self.model.revision
                self.check_page(listing, response)

    def check_page(self, listing: Listing, response: Response) -> None:
        """A page has the next entries. It may end before its limit, but not before its first entry."""
        self.equal((response.status, revision_of(response)), (200, listing.revision))
        page = response.json
        count = len(page["keys"]) + len(page["folders"])
        self.true(min(len(listing.entries), 1) <= count <= listing.limit)
        shown, listing.entries = listing.entries[:count], listing.entries[count:]
        keys = [each for each in shown if "version" in each]
        folders = [each for each in shown if "version" not in each]
        self.equal(page, {"keys": keys, "folders": folders, "more": bool(listing.entries)})
        self.equal("link" in response.headers, page["more"])
        if page["more"]:
            listing.target = response.headers["link"].removeprefix("<").removesuffix('>; rel="next"')
            self.listings = [*self.listings[-2:], listing]

    # --- long polls ----------------------------------------------------------------------------------

    def begin_poll(self) -> None:
        """Some polls are equal, and some are already behind when they arrive."""
        subject, wait_s = self.any_subject(), self.random.choice(WAITS_S)
        known, tag = self.pairs(subject), self.tag_of(subject)
        if self.chance(0.2):
            self.put()
            self.check()
        target, headers = self.target(subject, wait=f"{wait_s}s"), [f"If-None-Match: {tag}"]
        with self.overtaken(0.8 if self.pairs(subject) == known else 0):
            for _ in range(self.random.choice([1, 1, 3])):
                connection = self.begin("GET", target, *headers)
                self.polls.append(Poll(connection, subject, known, self.now_s + wait_s))

    def leave_poll(self) -> None:
        if self.polls:
            self.polls.pop(self.random.randrange(len(self.polls))).connection.close()

    def is_still_open(self, poll: Poll) -> bool:
        subject, response = poll.subject, poll.connection.response()
        has_changed = self.pairs(subject) != poll.known
        self.equal(response is not None, has_changed or self.now_s >= poll.end_s)
        if response is None:
            return True
        poll.connection.close()
        revision = revision_of(response)
        self.equal(self.pairs(subject, revision) != poll.known, has_changed)
        self.seen["poll woken" if has_changed else "poll timed out"] += 1
        if not has_changed:
            self.equal(response.status, 304)
        elif subject.is_directory:
            self.check_tag(subject, response)
            self.check_page(self.listing_of(subject, revision), response)
        else:
            self.check_key(self.pair(subject.name, revision), response)
        return False

    # --- streams -------------------------------------------------------------------------------------

    def changes_by_id(self, subject: Subject) -> dict[str, KeyChange]:
        """The changes by their full IDs, which are ``REVISION.N``."""
        numbers: Counter[int] = Counter()
        found = {}
        for change in self.model.changes:
            if subject.has(change.key):
                numbers[change.main] += 1
                found[f"{change.main}.{numbers[change.main]}"] = change
        return found

    def missing_events(self, stream: Stream) -> list[Event]:
        """The events after the stream's last ID, with their full IDs."""
        changes, events = self.changes_by_id(stream.subject), []
        last = changes.get(stream.last_id)
        for event_id, change in changes.items():
            is_later = change.main > int(stream.last_id) if last is None else change > last
            if is_later and change.pair is None:
                events.append(Event(event_id, "delete", text("key", change.key) | {"mod_revision": change.main}))
            elif is_later:
                events.append(Event(event_id, "put", entry(change.pair)))
        return events

    def begin_stream(self) -> None:
        subject = self.any_subject()
        ids = list(self.changes_by_id(subject))[-20:]
        if ids and self.chance(0.6):
            event_id = self.random.choice(ids)
            self.resume(subject, event_id if self.chance(0.7) else event_id.partition(".")[0])
        else:
            revision = min(self.any_revision(), self.model.revision) if self.chance(0.5) else 0
            connection = self.begin("GET", self.target(subject, rev=revision), STREAM)
            self.add_stream(Stream(connection, subject, str(revision or self.model.revision)))

    def resume(self, subject: Subject, last_id: str) -> None:
        """The ID counts, and not the revision with which the stream has once begun."""
        self.seen["resumed within a revision"] += "." in last_id
        target = self.target(subject, rev=self.random.choice([0, 1]))
        with self.overtaken():
            connection = self.begin("GET", target, STREAM, f"Last-Event-ID: {last_id}")
        self.add_stream(Stream(connection, subject, last_id))

    def add_stream(self, stream: Stream) -> None:
        head = stream.connection.response()
        assert head is not None, "no response"
        self.equal((head.status, head.headers["content-type"]), (200, STREAM_TYPE))
        self.streams.append(stream)
        if len(self.streams) > 4:
            self.streams.pop(0).connection.close()

    def disturb_stream(self) -> None:
        """Let a client stop reading or read on, or connect again."""
        if not self.streams:
            return
        stream = self.random.choice(self.streams)
        if self.chance(0.8):
            self.set_reading(stream, not stream.is_read)
        else:
            self.streams.remove(stream)
            stream.connection.close()
            self.resume(stream.subject, stream.last_id)

    def set_reading(self, stream: Stream, is_read: bool) -> None:
        stream.is_read = is_read
        if is_read:
            self.seen["read on"] += bool(self.missing_events(stream))
            stream.connection.protocol.resumeProducing()
        else:
            stream.connection.protocol.pauseProducing()

    def read_stream(self, stream: Stream) -> bool:
        """Check what has arrived. Returns whether the stream goes on."""
        missing = self.missing_events(stream)
        for event in stream.connection.events():
            if event.name == "compacted":
                revision, is_within, _ = stream.last_id.partition(".")
                self.true(int(revision) + (not is_within) < self.model.compacted)
                self.true(self.model.compacted <= int(event.id) <= self.model.revision and stream.connection.has_ended)
                self.seen["stream compacted"] += 1
                stream.connection.close()
                return False
            if event.name == "ready":
                self.equal(event.id, stream.last_id)
            elif event.name:
                self.equal([event], [each._replace(id=event.id) for each in missing[:1]])
                del missing[0]
            stream.last_id = event.id
            # An ID stands for exactly the changes that have arrived. So it is a revision only if that is complete.
            self.equal(self.missing_events(stream), missing)
        self.equal((missing, stream.connection.has_ended), ([], False))
        return True


def run_seed(case: SynchronousTestCase, seed: int) -> Counter[str]:
    """Run one seed on a member whose slices, pages, messages and cache are tiny or as usual."""
    random = Random(seed)
    size = random.choice([SliceSize(1, 50), SliceSize(3, 400), SLICE])
    with MonkeyPatcher(
        (station, "Slicer", partial(Slicer, size=size, budget_s=0, pause_s=SLICE_PAUSE_S)),
        (builder, "GRPC_OVERHEAD_BYTES", 0 if seed % 2 else FRAGMENT_BYTES - MAX_REQUEST_BYTES),
        (directories, "PAGE_BYTES", random.choice([100, directories.PAGE_BYTES])),
        (streams, "_SMALL_BYTES", random.choice([100, streams._SMALL_BYTES])),
        (streams, "HEARTBEAT_S", 2.4 * SCAN_S),
    ):
        member = SlicedMember(
            max_request_bytes=str(MAX_REQUEST_BYTES), value_cache_bytes=random.choice(["0", "0", "500", "1MiB"])
        )
        try:
            run = Run(case, member, random)
            run.run()
        finally:
            member.stop()
    return run.seen


class ModelTests(SynchronousTestCase):
    @slow
    def test_random_requests(self) -> None:
        """Each response, event and lease is that of the model, and the seeds reach the rare cases."""
        seen: Counter[str] = Counter()
        for seed in SEEDS:
            try:
                seen += run_seed(self, seed)
            except Exception:
                self.fail(f"in seed {seed}: {traceback.format_exc()}")
        rare = (
            *("heartbeat", "lease released", "key expired", "page of an old revision", "poll woken", "poll timed out"),
            *("resumed within a revision", "read on", "stream compacted"),
        )
        self.assertEqual([each for each in rare if not seen[each]], [])
