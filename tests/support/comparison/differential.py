"""Compares twistedkv with several versions of etcd by a random sequence of requests.

Complete responses are compared: the message, or error code and text; over the gateway also the HTTP status, headers and
JSON. Only values that differ between any two servers are ignored: ids, Raft terms and indexes, sizes and ports (only
whether they are set is compared), the order of keys that an unstable sort does not define, and the order of leases,
which depends on their exact expiry. Other differences have to be in :mod:`tests.support.comparison.allowed`.

To run it manually, see ``python -m tests.support.comparison.differential --help``. It prints the seed and the step
of a difference. The shortest run that reproduces it has the same seed and that number of steps.
"""

import argparse
import json
import re
import sys
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from random import Random
from typing import Protocol

from google.protobuf import text_format
from google.protobuf.message import Message

from tests.support.clients.v3 import CallResult, GatewayClient, GrpcioClient
from tests.support.comparison.allowed import Comparison, Kind, Parts, differing
from tests.support.comparison.operations import EntryPoint, OperationSource, Step
from tests.support.etcd import REFERENCE
from tests.support.servers.launchers.processes import (
    Etcd37Process,
    EtcdProcess,
    ServerProcess,
    TLSFiles,
    TwistedkvProcess,
)
from twistedkv.pb import rpc_pb2 as pb

_MASKED_NUMBERS = (
    *("cluster_id", "member_id", "raft_term", "memberID", "ID", "leader"),
    *("raftIndex", "raftTerm", "raftAppliedIndex", "dbSize", "dbSizeInUse"),
)
_MASKED_JSON = re.compile(rb'("(?:%s)":)"\d+"' % b"|".join(name.encode() for name in _MASKED_NUMBERS))
_JSON_STRING = re.compile(rb'"(?:[^"\\]|\\.)*"')
_PORT = re.compile(r"127\.0\.0\.1:\d+")
COMPARED: tuple[type[EtcdProcess], ...] = (EtcdProcess, Etcd37Process)
COMPARED_HEADERS = (
    *("content-type", "allow", "location", "x-content-type-options"),
    *("access-control-allow-origin", "access-control-allow-methods", "access-control-allow-headers"),
)
"""What a client can act on. etcd also returns its own HTTP headers as ``Grpc-Metadata-*``, in ways that depend on TLS;
the documented one, ``Grpc-Metadata-Content-Type``, is in every successful response."""
_HASH_TRIES = 300  # A background compaction is done long before this many requests are answered.
_CHECK_EVERY = 250  # The number of steps between comparisons of the whole store.


class HashingProcess(TwistedkvProcess):
    """A member that keeps the hashes of its compactions, and allows all origins, as etcd does by default."""

    def _arguments(self) -> list[str]:
        return [*super()._arguments(), "--compact-hash-check-enabled=true", "--cors=*"]


class Side(Protocol):
    """One of the servers, with calls over gRPC and the gateway."""

    @property
    def member_id(self) -> int:
        """The id of the server's member."""

    def send(self, step: Step) -> CallResult:
        """Send one request and return the response."""

    def close(self) -> None:
        """Close the connections."""


class ServerSide:
    """The connections to a running server."""

    def __init__(self, server: ServerProcess) -> None:
        self._doors = {EntryPoint.GRPC: GrpcioClient(server), EntryPoint.GATEWAY: GatewayClient(server)}

    @cached_property
    def member_id(self) -> int:
        """The id of the server's member."""
        return self.send(Step(EntryPoint.GRPC, pb.StatusRequest())).message.header.member_id

    def send(self, step: Step) -> CallResult:
        """Send one request and return the response."""
        return self._doors[step.entry_point].call(step.request)

    def close(self) -> None:
        """Close the connections."""
        for client in self._doors.values():
            client.close()


@dataclass(frozen=True, slots=True)
class ResponseDifference:
    """A request with different responses."""

    version: str  # of etcd
    parts: frozenset[str]  # that differ
    step: Step
    expected: CallResult
    found: CallResult

    def __str__(self) -> str:
        return (
            f"{self.step}\n  {', '.join(sorted(self.parts))} differ from etcd {self.version}\n"
            f"  expected {readable(self.expected)}\n  found    {readable(self.found)}"
        )


class DifferentialRun:
    """Sends each request to all servers, which must be new and empty, and compares the responses.

    Args:
        references: servers of etcd, by version.
        subject: the server that is compared with them.
    """

    def __init__(self, references: Mapping[str, Side], subject: Side) -> None:
        self._subject = subject
        self.comparisons = {version: Comparison(version, Kind.SERVERS) for version in references}
        self._references = references

    def send(self, step: Step) -> tuple[CallResult, list[ResponseDifference]]:
        """Send a request. Returns the response of the first reference, and the differences."""
        return self.send_each(lambda _: step)

    def send_each(self, make: Callable[[Side], Step]) -> tuple[CallResult, list[ResponseDifference]]:
        """The same for requests that differ between the servers, for example because they contain an id."""
        step = make(self._subject)
        # A compaction deletes in the background, and until it is done, etcd's hash of a store without live keys covers
        # what is about to be deleted (mvcc/kvstore.go, HashByRev). So HashKV is repeated while it differs.
        for _ in range(_HASH_TRIES if isinstance(step.request, pb.HashKVRequest) else 1):
            found = self._subject.send(step)
            differences = []
            replies = []
            for version, side in self._references.items():
                expected = side.send(make(side))
                replies.append(expected)
                parts = self.comparisons[version].unexpected(str(step), differing_parts(step, expected, found))
                if parts:
                    differences.append(ResponseDifference(version, frozenset(parts), step, expected, found))
            if not differences:
                break
        return replies[0], differences

    def send_random(self, seed: int, steps: int, most: int = 1) -> list[str]:
        """Send a random sequence, and describe at most ``most`` differences.

        After the first difference, the servers' data may differ, which can cause further differences.
        """
        source = OperationSource(Random(seed))
        found: list[str] = []
        for number in range(1, steps + 1):
            asked = [source.next()]
            if number % _CHECK_EVERY == 0 or number == steps:
                everything = pb.RangeRequest(key=b"\x00", range_end=b"\x00")
                asked += [Step(EntryPoint.GRPC, everything), Step(EntryPoint.GRPC, pb.HashKVRequest())]
            for step in asked:
                reply, differences = self.send(step)
                follow(source, step, reply)
                again = f"python -m tests.support.comparison.differential --seed {seed} --steps {number}"
                found += [f"seed {seed}, step {number}: {each}\n  again: {again}" for each in differences]
                if len(found) >= most:
                    return found[:most]
        return found

    def outdated(self) -> list[str]:
        """Describe the allowed differences that have not occurred."""
        return [each for comparison in self.comparisons.values() for each in comparison.outdated()]


def equal(step: Step, expected: CallResult, found: CallResult, version: str = REFERENCE) -> bool:
    """Whether two responses to a request are equivalent for clients, or differ only as allowed.

    Args:
        version: of the etcd that sent ``expected``.
    """
    return not Comparison(version, Kind.SERVERS).unexpected(str(step), differing_parts(step, expected, found))


def differing_parts(step: Step, expected: CallResult, found: CallResult) -> set[str]:
    """The parts in which two responses to a request differ for clients; ``outcome`` if only one is an error."""
    if (expected.message is None) != (found.message is None):
        return {"outcome"}
    names = differing(_parts(expected), _parts(found)) | differing(_fields(expected.message), _fields(found.message))
    if names and expected.message is not None and found.message is not None and has_open_order(step.request):
        left, right = masked(expected.message), masked(found.message)
        settle_order(step.request, left)
        settle_order(step.request, right)
        if left == right:
            names -= {field.name for field in left.DESCRIPTOR.fields}
    if not _is_compact(found.body):
        names.add("spaces")
    return names


def http_parts(status: int, headers: Mapping[str, str], body: bytes) -> Parts:
    """The parts of an HTTP response. etcd 3.7 writes JSON with or without spaces, depending on the build."""
    parts: dict[str, object] = {"status": status, **dict(sorted(headers.items()))}
    if not headers.get("content-type", "").startswith("application/json"):
        return {**parts, "body": body}
    if "content-length" in headers:
        parts["content-length"] = "that of some JSON"
    return parts | dict(json.loads(masked_json(body), object_pairs_hook=list) if body else ())


def _parts(reply: CallResult) -> Parts:
    if not reply.http_status:
        return {"code": reply.code, "text": reply.text}
    names = COMPARED_HEADERS + (("grpc-metadata-content-type",) if reply.http_status == 200 else ())
    headers = {name: reply.headers[name] for name in names if name in reply.headers}
    return http_parts(reply.http_status, headers, reply.body)


def _fields(message: Message | None) -> Parts:
    fields = [] if message is None else masked(message).ListFields()
    return {field.name: list(value) if field.is_repeated else value for field, value in fields}


def masked(message: Message) -> Message:
    """A copy in which values that differ between any two servers only show whether they are set."""
    copy = type(message)()
    copy.CopyFrom(message)
    _mask(copy)
    return copy


def masked_json(body: bytes) -> bytes:
    """The same as :func:`masked` for the gateway's JSON."""
    body = _MASKED_JSON.sub(rb'\1"1"', body)
    return re.sub(_PORT.pattern.encode(), b"127.0.0.1:1", body)


def has_open_order(request: Message) -> bool:
    """Whether the request leaves the order of the response undefined: Go's sort is not stable, and leases expire."""
    match request:
        case pb.LeaseLeasesRequest():
            return True
        case pb.RangeRequest():
            return request.sort_target != pb.RangeRequest.KEY
        case pb.TxnRequest():
            return any(has_open_order(getattr(op, op.WhichOneof("request"))) for op in _ops(request))
    return False


def settle_order(request: Message, answer: Message) -> None:
    """Sort keys that compare as equal by their names. If a limit has cut some of them off, only count them."""
    match request, answer:
        case pb.LeaseLeasesRequest(), pb.LeaseLeasesResponse():
            answer.leases.sort(key=lambda lease: lease.ID)
        case pb.RangeRequest(), pb.RangeResponse():
            if has_open_order(request):
                _settle_range(request, answer)
        case pb.TxnRequest(), pb.TxnResponse():
            ops = request.success if answer.succeeded else request.failure
            for op, result in zip(ops, answer.responses, strict=False):
                asked, answered = op.WhichOneof("request"), result.WhichOneof("response")
                if asked and answered:
                    settle_order(getattr(op, asked), getattr(result, answered))


def _settle_range(request: pb.RangeRequest, answer: pb.RangeResponse) -> None:
    def sort_key(kv: pb.RangeResponse) -> object:
        match request.sort_target:
            case pb.RangeRequest.VERSION:
                return kv.version
            case pb.RangeRequest.CREATE:
                return kv.create_revision
            case pb.RangeRequest.MOD:
                return kv.mod_revision
        return kv.value  # with keys_only all values are empty: then only the set of keys is compared

    groups: dict[object, list] = {}
    for kv in answer.kvs:
        groups.setdefault(sort_key(kv), []).append(kv)
    if sum(1 for a, b in zip(answer.kvs, answer.kvs[1:], strict=False) if sort_key(a) != sort_key(b)) >= len(groups):
        return  # equals are not together: that is wrong, and stays to be seen
    ordered = [sorted(group, key=lambda kv: kv.key) for group in groups.values()]
    if answer.more and ordered:
        cut = ordered[-1]
        ordered[-1] = [type(kv)() for kv in cut]
        for blank, kv in zip(ordered[-1], cut, strict=True):
            _copy_sort_key(request, kv, blank)
    del answer.kvs[:]
    for group in ordered:
        answer.kvs.extend(group)


def _copy_sort_key(request: pb.RangeRequest, kv: Message, blank: Message) -> None:
    names = {
        pb.RangeRequest.VERSION: "version",
        pb.RangeRequest.CREATE: "create_revision",
        pb.RangeRequest.MOD: "mod_revision",
    }
    name = names.get(request.sort_target, "value")
    setattr(blank, name, getattr(kv, name))


def _ops(txn: pb.TxnRequest) -> list[pb.RequestOp]:
    return [op for op in (*txn.success, *txn.failure) if op.WhichOneof("request")]


def _mask(message: Message) -> None:
    for field, value in message.ListFields():
        if field.name in _MASKED_NUMBERS and isinstance(value, int) and not _is_of_lease(message):
            setattr(message, field.name, 1)
        elif field.name in ("peerURLs", "clientURLs"):
            value[:] = [_PORT.sub("127.0.0.1:1", url) for url in value]
        elif field.type == field.TYPE_MESSAGE:
            for each in value if field.is_repeated else [value]:
                _mask(each)


def _is_of_lease(message: Message) -> bool:
    """Whether an ``ID`` in it is a lease's, which clients choose and compare."""
    return message.DESCRIPTOR.name.startswith("Lease")


def follow(source: OperationSource, step: Step, reply: CallResult) -> None:
    """Tell the source how far the reference is."""
    if reply.message is None:
        return
    header = getattr(reply.message, "header", None)
    if header is not None:
        source.revision = max(source.revision, header.revision)
    if isinstance(step.request, pb.CompactionRequest):
        source.compacted = max(source.compacted, step.request.revision)


def _is_compact(body: bytes) -> bool:
    """Whether there are no spaces between the values of a JSON body."""
    return b" " not in _JSON_STRING.sub(b"", body)


def readable(reply: CallResult) -> str:
    """An answer in one line, or over the gateway two."""
    if reply.message is None:
        shown = f"code {reply.code} {reply.text!r}"
    else:
        shown = f"OK {{{text_format.MessageToString(masked(reply.message), as_one_line=True)}}}"
    if reply.http_status:
        headers = {name: reply.headers[name] for name in COMPARED_HEADERS if name in reply.headers}
        shown += f"\n           HTTP {reply.http_status} {headers} {masked_json(reply.body)[:2000]!r}"
    return shown


def main(arguments: list[str]) -> int:
    """Run one sequence against etcd and twistedkv, and write every difference; the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.comparison.differential", description=main.__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--steps", type=int, default=3000)
    parser.add_argument("--most", type=int, default=1, help="stop after so many differences (default 1)")
    parser.add_argument("--plaintext", action="store_true", help="without TLS")
    parser.add_argument("--version", choices=[each.version for each in COMPARED], help="of etcd (default: all)")
    chosen = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as scratch:
        tls = None if chosen.plaintext else TLSFiles.make(Path(scratch) / "tls")
        etcds = {
            kind.version: kind(Path(scratch) / kind.version, tls)
            for kind in COMPARED
            if kind.version in (chosen.version or kind.version)
        }
        servers: list[ServerProcess] = [*etcds.values(), HashingProcess(Path(scratch) / "subject", tls)]
        try:
            for server in servers:
                server.spawn()
            for server in servers:
                server.wait_until_ready()
            *references, subject = map(ServerSide, servers)
            run = DifferentialRun(dict(zip(etcds, references, strict=True)), subject)
            differences = run.send_random(chosen.seed, chosen.steps, chosen.most)
            for side in (*references, subject):
                side.close()
        finally:
            for server in servers:
                server.stop()
    for difference in differences:
        sys.stdout.write(f"{difference}\n")
    sys.stdout.write(f"{chosen.steps} steps with seed {chosen.seed}: {len(differences)} differences\n")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
