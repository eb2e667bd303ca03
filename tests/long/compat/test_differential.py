"""Thousands of random requests to twistedkv, etcd 3.5 and 3.7. The comparison itself is tested with falsified
responses."""

from collections.abc import Callable
from copy import deepcopy

from tests.long import scaled
from tests.support.clients.v3 import CallResult
from tests.support.comparison.differential import DifferentialRun, ServerSide
from tests.support.comparison.operations import Step
from tests.support.comparison.responses import ResponseCase
from tests.support.etcd import REFERENCE
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess
from twistedkv.pb import rpc_pb2 as pb


class ManyRequestsTests(ResponseCase):
    def test_responses_differ_only_as_allowed(self) -> None:
        """Thousands of requests get the responses of etcd 3.5 and 3.7, except for the allowed differences."""
        for seed in range(1, 1 + scaled(3)):
            self.compare(seed, steps=2000, paged_ranges=60)


class SelfCheckTests(ServerCase):
    """Tests of the comparison itself."""

    def start_two(self) -> list[ServerSide]:
        """Start two servers of etcd."""
        sides = [ServerSide(server) for server in self.start(EtcdProcess, EtcdProcess)]
        for side in sides:
            self.addCleanup(side.close)
        return sides

    def test_etcd_equals_itself(self) -> None:
        """Two servers of etcd show no difference, so reported differences are not caused by the test."""
        reference, subject = self.start_two()
        self.assertEqual(DifferentialRun({REFERENCE: reference}, subject).send_random(4, 600), [])

    def test_a_falsified_answer_is_found(self) -> None:
        """Each of a dozen falsified responses is reported with its step."""
        reference, subject = self.start_two()
        for number, (name, falsify) in enumerate(_FALSIFICATIONS.items()):
            liar = Liar(subject, falsify)
            found = DifferentialRun({REFERENCE: reference}, liar).send_random(100 + number, 400)
            self.assertTrue(liar.lied, f"the sequence never gave an occasion for {name}")
            self.assertIn(str(liar.lied[0]), "".join(found), name)


class Liar:
    """Changes the first response that ``falsify`` can change."""

    def __init__(self, side: ServerSide, falsify: Callable[[CallResult], None]) -> None:
        self._side = side
        self.member_id = side.member_id
        self._falsify = falsify
        self.lied: list[Step] = []

    def send(self, step: Step) -> CallResult:
        """Return the response, or once a changed one. If the step is repeated to confirm the difference, change it
        again."""
        reply = self._side.send(step)
        if not self.lied or self.lied[0] is step:
            before = deepcopy(reply)
            self._falsify(reply)
            if reply != before and not self.lied:
                self.lied.append(step)
        return reply

    def close(self) -> None:
        """Does nothing."""


def _of(kind: type, change: Callable[[CallResult], None]) -> Callable[[CallResult], None]:
    def falsify(reply: CallResult) -> None:
        if isinstance(reply.message, kind):
            change(reply)

    return falsify


def _swap_keys(reply: CallResult) -> None:
    kvs = reply.message.kvs  # type: ignore[union-attr]
    if len(kvs) > 1 and kvs[0].version != kvs[-1].version and kvs[0].value != kvs[-1].value:
        first, last = deepcopy(kvs[0]), deepcopy(kvs[-1])
        kvs[0].CopyFrom(last)
        kvs[-1].CopyFrom(first)


def _bump(*path: str) -> Callable[[CallResult], None]:
    def change(reply: CallResult) -> None:
        target = reply.message
        for name in path[:-1]:
            if not target.HasField(name):  # type: ignore[union-attr]
                return
            target = getattr(target, name)
        setattr(target, path[-1], getattr(target, path[-1]) + 1)

    return change


def _flip(name: str) -> Callable[[CallResult], None]:
    return lambda reply: setattr(reply.message, name, not getattr(reply.message, name))


def _lose_member_id(reply: CallResult) -> None:
    reply.message.header.member_id = 0  # type: ignore[union-attr]


def _drop_nested(reply: CallResult) -> None:
    for op in reply.message.responses:  # type: ignore[union-attr]
        if op.WhichOneof("response") == "response_txn":
            op.response_txn.header.revision = 9
            return


def _reword(reply: CallResult) -> None:
    if reply.text:
        reply.text = reply.text.replace("etcdserver", "server")


def _recode(reply: CallResult) -> None:
    if reply.code:
        reply.code = 2


def _restyle_json(reply: CallResult) -> None:
    reply.body = reply.body.replace(b'","', b'", "')


def _drop_header(reply: CallResult) -> None:
    reply.headers.pop("access-control-allow-origin", None)


_FALSIFICATIONS: dict[str, Callable[[CallResult], None]] = {
    "keys in another order": _of(pb.RangeResponse, _swap_keys),
    "count one too high": _of(pb.RangeResponse, _bump("count")),
    "more turned round": _of(pb.RangeResponse, _flip("more")),
    "revision one too high": _of(pb.PutResponse, _bump("header", "revision")),
    "previous version one too high": _of(pb.PutResponse, _bump("prev_kv", "version")),
    "deleted one too high": _of(pb.DeleteRangeResponse, _bump("deleted")),
    "the other branch": _of(pb.TxnResponse, _flip("succeeded")),
    "a revision in a nested header": _of(pb.TxnResponse, _drop_nested),
    "another hash": _of(pb.HashKVResponse, _bump("hash")),
    "another compact revision": _of(pb.HashKVResponse, _bump("compact_revision")),
    "no member id": _of(pb.MemberListResponse, _lose_member_id),
    "another error text": _reword,
    "another error code": _recode,
    "another style of JSON": _restyle_json,
    "a missing header": _drop_header,
}
