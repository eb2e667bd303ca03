"""Long random sequences for the v2 API. The comparison itself is tested with falsified responses."""

import re
from collections.abc import Callable
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.long import scaled
from tests.support.clients.v2 import V2Request, V2Response
from tests.support.comparison.v2comparison import equal
from tests.support.comparison.v2differential import Run, compare_random_steps, shared_pair
from tests.support.comparison.v2pair import ComparedServers, Parted, Poll, Side, poll_of
from tests.support.servers.launchers.processes import EtcdProcess


class ManyStepsTests(SynchronousTestCase):
    def test_random_steps_show_what_etcd_shows(self) -> None:
        """All responses and events of long sequences of requests and long polls equal etcd's."""
        for seed in range(2, 2 + scaled(4)):
            compare_random_steps(seed, steps=600)


class SelfCheckTests(SynchronousTestCase):
    """Tests of the comparison itself."""

    def setUp(self) -> None:
        """Start two servers of etcd."""
        self.pair = shared_pair(EtcdProcess, EtcdProcess)

    def test_etcd_equals_itself(self) -> None:
        """Two servers of etcd show no difference, but each of many falsified responses does."""
        reference, subject = self.pair.sides
        recorder = Falsifier(reference)
        self.assertIsNone(Run(ComparedServers(recorder, subject), 4).run(300))
        for name, falsify in _FALSIFICATIONS.items():
            changed = [(request, reply, falsify(reply)) for request, reply in recorder.answers]
            changed = [each for each in changed if each[1] != each[2]]
            self.assertTrue(changed, f"the sequence never gave an occasion for {name}")
            missed = [f"{request}" for request, reply, false in changed if equal(request, reply, false)]
            self.assertEqual(missed, [], name)

    def test_a_falsified_answer_is_named(self) -> None:
        """The first wrong response ends the run, and is reported with its request."""
        reference, subject = self.pair.sides
        liar = Falsifier(subject, _body(rb'"value":"x"', b'"value":"z"'))
        found = Run(ComparedServers(reference, liar), 5).run(300)
        assert found is not None
        self.assertEqual(found.request, str(liar.lied[0]))
        self.assertIn("--seed 5 --steps", str(found))

    def test_a_falsified_event_is_found(self) -> None:
        """A missing, repeated, reordered or changed line of a long poll is reported."""
        for name, falsify in _FALSE_LINES.items():
            poll = self.pair.open(poll_of([b"a"], recursive=False, stream=False))
            false = replace(poll, found=FalsePoll(poll.found, falsify))
            with self.subTest(name):
                self.assertRaises(Parted, self.pair.finish, false)


class Falsifier:
    """Changes the first response that ``falsify`` can change, and records all responses.

    Args:
        falsify: takes a response; ``None`` changes nothing.
    """

    def __init__(self, side: Side, falsify: Callable[[V2Response], V2Response] | None = None) -> None:
        self._side = side
        self._falsify = falsify
        self.answers: list[tuple[V2Request, V2Response]] = []
        self.lied: list[V2Request] = []

    def ask(self, request: V2Request) -> V2Response:
        """Return the response, or once a changed one."""
        reply = self._side.ask(request)
        self.answers.append((request, reply))
        if self._falsify is None or self.lied:
            return reply
        changed = self._falsify(reply)
        if changed != reply:
            self.lied.append(request)
        return changed

    def watch(self, target: bytes) -> Poll:
        """Open a long poll."""
        return self._side.watch(target)

    def close(self) -> None:
        """Close the connections."""
        self._side.close()


class FalsePoll:
    """A long poll whose lines are changed by ``falsify``. The response must end by itself."""

    def __init__(self, poll: Poll, falsify: Callable[[list[bytes]], list[bytes]]) -> None:
        self.head = poll.head
        self._poll = poll
        self._falsify = falsify
        self._lines: list[bytes] | None = None

    def next(self, timeout_s: float) -> bytes:
        """Return the next line, or an empty one at the end."""
        if self._lines is None:
            true: list[bytes] = []
            while line := self._poll.next(timeout_s):
                true.append(line)
            self._lines = self._falsify(true)
        return self._lines.pop(0) if self._lines else b""

    def close(self) -> None:
        """Disconnect."""
        self._poll.close()


def _body(pattern: bytes, replacement: bytes) -> Callable[[V2Response], V2Response]:
    return lambda reply: replace(reply, body=re.sub(pattern, replacement, reply.body, count=1))


def _header(name: str, value: str | None = None, spelled: str | None = None) -> Callable[[V2Response], V2Response]:
    """Change, respell or remove a header."""

    def falsify(reply: V2Response) -> V2Response:
        kept = [each for each in reply.headers if each[0] != name]
        if len(kept) == len(reply.headers) or (value is None and spelled is None):
            return replace(reply, headers=tuple(kept))
        return replace(reply, headers=(*kept, (spelled or name, value or reply.one(name) or "")))

    return falsify


def _next_index(reply: V2Response) -> V2Response:
    return _header("X-Etcd-Index", str(int(reply.one("x-etcd-index") or 0) + 1))(reply)


def _swapped(reply: V2Response) -> V2Response:
    """Reorder the members of a JSON object."""
    return replace(reply, body=re.sub(rb'("modifiedIndex":\d+),("createdIndex":\d+)', rb"\2,\1", reply.body, count=1))


_FALSIFICATIONS: dict[str, Callable[[V2Response], V2Response]] = {
    "another value": _body(rb'"value":"x"', b'"value":"z"'),
    "another action": _body(rb'"action":"set"', b'"action":"update"'),
    "an index one too high": _body(rb'"createdIndex":', b'"createdIndex":1'),
    "no previous node": _body(rb',"prevNode":\{[^{}]*\}', b""),
    "an empty value left out": _body(rb',"value":""', b""),
    "a directory that is none": _body(rb',"dir":true', b""),
    "other escapes": _body(rb"\\u003c", b"<"),
    "a separator left unescaped": _body(rb"\\u2028", "\u2028".encode()),
    "a space in JSON": _body(rb'":\{', b'": {'),
    "no newline at the end": _body(rb"\n$", b""),
    "members in another order": _swapped,
    "a time to live two seconds longer": _body(rb'"ttl":5000', b'"ttl":5002'),
    "no time to live": _body(rb',"ttl":\d+', b""),
    "another year": _body(rb'"expiration":"2\d\d\d', b'"expiration":"1999'),
    "a moment that is none": _body(rb'("expiration":"[^T]*T)\d\d', rb"\g<1>24"),
    "a moment in another style": _body(rb'("expiration":"[^Z"]*)Z', rb"\1+00:00"),
    "another error code": _body(rb'"errorCode":1', b'"errorCode":2'),
    "another cause": _body(rb'"cause":"/', b'"cause":"/1/'),
    "another status": lambda reply: replace(reply, status=200) if reply.status == 201 else reply,
    "an unexpected interim answer": lambda reply: replace(reply, interim=(100,)),
    "a store index one too high": _next_index,
    "no cluster id": _header("X-Etcd-Cluster-Id"),
    "another spelling of the cluster id": _header("X-Etcd-Cluster-Id", spelled="X-Etcd-Cluster-ID"),
    "no Raft index": _header("X-Raft-Index"),
    "no Raft term": _header("X-Raft-Term"),
    "a Raft term too much": lambda reply: replace(reply, headers=(*reply.headers, ("X-Raft-Term", "2"))),
    "another content type": _header("Content-Type", "application/json; charset=utf-8"),
    "no CORS header": _header("Access-Control-Allow-Origin"),
}


_FALSE_LINES: dict[str, Callable[[list[bytes]], list[bytes]]] = {
    "an event is missing": lambda lines: [],
    "an event comes twice": lambda lines: lines * 2,
    "another event": lambda lines: [line.replace(b"marker", b"other") for line in lines],
    "another index": lambda lines: [line.replace(b'"createdIndex":', b'"createdIndex":1') for line in lines],
}
