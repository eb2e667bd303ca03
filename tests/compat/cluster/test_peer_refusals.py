"""Compares requests that our peer port refuses with those that etcd's refuses, over mutual TLS."""

import contextlib
import socket
import ssl
import struct
from collections.abc import Iterator
from typing import Any

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.defer import inlineCallbacks
from twisted.internet.threads import deferToThread
from twisted.trial.unittest import TestCase

from tests.support.protocols.httpfakes import parse
from tests.support.security.certificates import signed_pair
from tests.support.security.pki import ensure_certificates
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.follower import Follower
from tests.support.servers.launchers.processes import EtcdProcess, TLSFiles, free_ports
from twistedkv.app.pki.files.directory import CertificateFiles, KeyPairFiles
from twistedkv.pb.encode import varint
from twistedkv.raft.messages import Message, MessageType
from twistedkv.raft.wire import encode_message
from twistedkv.state.cluster.members import cluster_id, member_id

STRANGER = 0xBAD


def context(made: CertificateFiles, with_certificate: bool = True) -> ssl.SSLContext:
    """Create the TLS context of a member."""
    found = ssl.create_default_context(cafile=str(made.ca.certificate))
    if with_certificate:
        found.load_cert_chain(made.peer.certificate, made.peer.key)
    return found


def is_whole(answer: bytes) -> bool:
    """Whether a response is complete, by its length or because it has no body."""
    head, end, body = answer.partition(b"\r\n\r\n")
    _, found, length = head.partition(b"Content-Length: ")
    return bool(end) and (not found or len(body) >= int(length.split(b"\r\n")[0]))


def ask(port: int, made: CertificateFiles, request: bytes) -> bytes:
    """Send a request on a new connection, and read until the response is complete, or nothing more arrives."""
    with (
        socket.create_connection(("127.0.0.1", port), 10) as plain,
        context(made).wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        connection.sendall(request)
        connection.settimeout(1)
        answer = b""
        with contextlib.suppress(OSError):
            while not is_whole(answer) and (data := connection.recv(65536)):
                answer += data
        return answer


def requests(me: int, cluster: int) -> Iterator[bytes]:
    """All requests that are compared; some of them are accepted."""
    good = {
        "X-Server-From": f"{STRANGER:x}",
        "X-Server-Version": "3.5.1",
        "X-Min-Cluster-Version": "3.0.0",
        "X-Etcd-Cluster-ID": f"{cluster:x}",
        "X-Raft-To": f"{me:x}",
    }

    def request(method: str, path: str, body: bytes = b"", **changes: str) -> bytes:
        fields = {**good, **{name.replace("_", "-"): value for name, value in changes.items()}}
        lines = "".join(f"{name}: {value}\r\n" for name, value in fields.items() if value)
        return f"{method} {path} HTTP/1.1\r\nHost: x\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body

    vote = encode_message(Message(MessageType.PRE_VOTE_RESPONSE, me, STRANGER, reject=True))
    snapshot = encode_message(Message(MessageType.HEARTBEAT, me, STRANGER))
    for path in ("/raft", "/raft/snapshot", "/raft/stream/msgapp/bad", "/raft/stream/message/bad"):
        method = "GET" if "stream" in path else "POST"
        yield request(method, path, X_Etcd_Cluster_ID="1234")
        yield request(method, path, X_Etcd_Cluster_ID="")
        yield request(method, path, X_Server_Version="")
        yield request(method, path, X_Server_Version="2.3.0")
        yield request(method, path, X_Min_Cluster_Version="3.6.0")
        yield request("PUT", path)
    for path in ("msgapp/zz", "msgapp/", "nothing/bad", "msgapp/bad", "msgapp/BAD", "msgapp/0bad", "msgapp", "a/b/c"):
        yield request("GET", f"/raft/stream/{path}")
    yield request("POST", "/raft", b"\xff\xff")
    yield request("POST", "/raft", vote)
    yield request("POST", "/raft", b"\x08\x0b\x10" + varint(me))  # of a kind that does not travel
    yield request("POST", "/raft/snapshot")
    yield request("POST", "/raft/snapshot", b"\x00\x00")
    yield request("POST", "/raft/snapshot", struct.pack(">Q", 2) + b"\xff\xff")
    yield request("POST", "/raft/snapshot", struct.pack(">Q", len(snapshot)) + snapshot)
    yield request("GET", "/nothing")
    yield request("POST", "/members")
    yield request("POST", "/version")


class RefusalTests(ServerCase, TestCase):
    timeout = 120

    def setUp(self) -> None:
        super().setUp()
        self.made = ensure_certificates(self.directory / "pki")
        self.server = EtcdProcess(self.directory / "etcd", peer_tls=TLSFiles.make(self.directory / "pki"))
        self.addCleanup(self.server.kill9)
        self.server.start()
        self.me = member_id([self.server.peer_url], "etcd-cluster")
        self.cluster = cluster_id([self.me])
        (self.port,) = free_ports(1)
        url = f"https://127.0.0.1:{self.port}"
        self.ours = Follower(trial_reactor, self.me, self.cluster, url, self.directory, self.made)
        self.addCleanup(self.ours.stop)
        self.ours.start()

    @inlineCallbacks
    def test_answers_are_equal_but_for_the_date(self) -> Any:
        """Every refusal has etcd's status, headers and body."""
        different, answered = [], 0
        for request in requests(self.me, self.cluster):
            answers = []
            for port in (self.server.peer_port, self.port):
                data = yield deferToThread(ask, port, self.made, request)
                if not data:
                    answers.append("closed")
                    continue
                status, fields, body = parse(data)
                fields.pop("date", None)
                fields.pop("x-twistedkv-feature-level", None)
                fields.pop("x-twistedkv-ignores-compaction-hashes", None)
                fields.pop("x-twistedkv-extensions", None)
                if request.startswith(b"POST /raft/snapshot"):
                    fields.pop("connection", None)  # ours does not wait for the end of a snapshot that it refuses
                answers.append((status, fields, body))
            answered += "closed" not in answers
            if answers[0] != answers[1]:
                different.append((request[: request.find(b"\r\n")], request[-40:], *answers))
        self.assertEqual(different, [], "\n".join(map(str, different)))
        self.assertGreater(answered, 30)

    @inlineCallbacks
    def test_who_has_no_certificate_is_not_heard(self) -> Any:
        """Neither etcd nor twistedkv responds to a peer whose certificate is from another CA."""

        def attempt(port: int) -> str:
            with socket.create_connection(("127.0.0.1", port), 10) as plain:
                try:
                    with context(self.made, False).wrap_socket(plain, server_hostname="127.0.0.1") as connection:
                        connection.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
                        return repr(connection.recv(100))
                except (ssl.SSLError, ConnectionError) as error:
                    return type(error).__mro__[-4].__name__

        theirs = yield deferToThread(attempt, self.server.peer_port)
        ours = yield deferToThread(attempt, self.port)
        self.assertEqual((ours, theirs), ("OSError", "OSError"))

    @inlineCallbacks
    def test_certificates_for_other_addresses_are_refused(self) -> Any:
        """Both servers refuse a peer that connects from an address that is not in its certificate."""

        def is_heard(port: int, pair: KeyPairFiles) -> bool:
            side = context(self.made, False)
            side.load_cert_chain(pair.certificate, pair.key)
            with (
                socket.create_connection(("127.0.0.1", port), 10) as plain,
                side.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
                contextlib.suppress(ConnectionError, ssl.SSLError),
            ):
                connection.sendall(b"GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
                return connection.recv(100).startswith(b"HTTP/1.1 200")
            return False

        for number, (names, allowed) in enumerate(
            (
                ((), True),
                (("127.0.0.1",), True),
                (("10.0.0.1",), False),
                (("10.0.0.1", "localhost"), True),
                (("10.0.0.1", "no.such.name.invalid"), False),
            )
        ):
            pair = signed_pair(self.made.ca, self.directory / f"peer{number}", *names)
            for port in (self.server.peer_port, self.port):
                heard = yield deferToThread(is_heard, port, pair)
                self.assertIs(heard, allowed, (names, port == self.port))
