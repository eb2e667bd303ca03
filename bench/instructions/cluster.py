"""Counts a sequential Put through a follower, on each member of a cluster of three.

Each member has its own process, and only one of them runs at a time. Unlike for a single member, time passes between
the Puts, because a busy leader sends the entries to a follower without clients on a timer. So the figures also include
the heartbeats and the writes to the database, but not its index by key.
"""

import shutil
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from bench.instructions import DATA, CountError
from bench.instructions.driver import Driver, settle, start
from bench.instructions.loads import VALUE_BYTES, Cost, count_rows, expect
from bench.instructions.stepped import Setup
from twistedkv.app.pki.files.issuing import ensure_certificates
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.protocols.grpc.client import GrpcClientConnection

CLIENTS_FOLLOWER = "Put in a cluster, follower with the client"
LEADER = "Put in a cluster, leader"
OTHER_FOLLOWER = "Put in a cluster, other follower"

_NAMES = ("a", "b", "c")
_HOST = "127.0.0.1"
_PUT_S = 0.002  # The time from one Put to the next.
_PUTS = 500  # They take one second, in which each member writes to its database once.
# After these Puts, every key exists, each database was written once, and the leader knows which follower has clients.
_WARM_UP = 600


def count_cluster(counts_bytecodes: bool = False) -> dict[str, Cost]:
    """Count the same Puts on each member."""
    with _started(counts_bytecodes) as members:
        follower, leader, other = roles = _by_role(members)
        writer = _Writer(roles)
        writer.put(_WARM_UP)
        rows_before = [count_rows(member.directory, "revisions") for member in members]
        with follower.counting() as at_follower, leader.counting() as at_leader, other.counting() as at_other:
            writer.put(_PUTS)
        for member, before in zip(members, rows_before, strict=True):
            written = count_rows(member.directory, "revisions") - before
            if abs(written / _PUTS - 1) > 0.05:  # Otherwise the count has too much or too little of that work.
                raise CountError(f"a member has written {written} rows for {_PUTS} Puts; adapt {__file__}")
        expect("the leader after the Puts", _is_leader(leader), True)
    counts = {CLIENTS_FOLLOWER: at_follower, LEADER: at_leader, OTHER_FOLLOWER: at_other}
    return {title: Cost(by_function, _PUTS) for title, by_function in counts.items()}


@contextmanager
def _started(counts_bytecodes: bool) -> Iterator[list[Driver]]:
    """Start three members with certificates from the same CA."""
    with ExitStack() as opened:
        root = Path(opened.enter_context(TemporaryDirectory(prefix="twistedkv-instructions-")))
        ensure_certificates(root / "pki", [_HOST], now=datetime.now(UTC) - timedelta(days=2))  # see StoppedClock
        # Peers need TCP. On loopback, Linux has delivered a small message when send() returns.
        urls = {name: f"https://{_HOST}:{opened.enter_context(_reserved_port())}" for name in _NAMES}
        members = []
        for name, url in urls.items():
            (root / name / DATA).mkdir(mode=0o700, parents=True)
            shutil.copytree(root / "pki", root / name / DATA / "pki")
            options = {
                "name": name,
                "listen-peer-urls": url,
                "initial-advertise-peer-urls": url,
                "initial-cluster": ",".join(map("=".join, urls.items())),
            }
            members.append(opened.enter_context(Driver(root / name, Setup(options, counts_bytecodes=counts_bytecodes))))
        start(members)
        yield members


@contextmanager
def _reserved_port() -> Iterator[int]:
    """A free port that no other process gets. A member can listen on it, because both sockets have SO_REUSEADDR."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind((_HOST, 0))
        yield reserved.getsockname()[1]


def _by_role(members: Sequence[Driver]) -> list[Driver]:
    """A follower, the leader, and the other follower."""
    leaders = [member for member in members if _is_leader(member)]
    expect("the number of leaders", len(leaders), 1)
    first, second = (member for member in members if member not in leaders)
    return [first, *leaders, second]


def _is_leader(member: Driver) -> bool:
    response = _call(member.connect(), "Maintenance/Status", b"", [member])
    status = pb.StatusResponse.FromString(response)
    return status.leader == status.header.member_id


class _Writer:
    """Puts the same keys in turn, through the first of the members."""

    def __init__(self, members: Sequence[Driver]) -> None:
        self._members = members
        self._connection = members[0].connect()
        self._random = Random(0)
        self._revision = 1

    def put(self, number: int) -> None:
        """Send each Put when the members have finished all work for the previous one that is due."""
        for _ in range(number):
            for member in self._members:
                member.let_pass(_PUT_S)
            key = b"bench/%08d" % (self._revision % _PUTS)
            request = pb.PutRequest(key=key, value=self._random.randbytes(VALUE_BYTES))
            response = _call(self._connection, "KV/Put", request.SerializeToString(), self._members)
            self._revision += 1
            expect("the revision of a Put", pb.PutResponse.FromString(response).header.revision, self._revision)


def _call(connection: GrpcClientConnection, method: str, request: bytes, members: Sequence[Driver]) -> bytes:
    """Send a request to the first of the members, run them until all are idle, and return the response."""
    answers: list[tuple[int, str, bytes]] = []
    connection.call(f"/etcdserverpb.{method}", request, lambda *answer: answers.append(answer))
    members[0].step()
    settle(members)
    if not answers:
        raise CountError(f"the cluster does not answer {method} while its clocks stand still")
    code, text, response = answers[0]
    expect(f"the status of {method}", (code, text), (0, ""))
    return response
