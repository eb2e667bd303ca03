"""Who made a revision, according to the audit log."""

from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.internet.defer import Deferred, succeed
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from tests.support.protocols.calls import RecordedCall
from twistedkv.api import auditsearch
from twistedkv.api.audit import AuditRecorder
from twistedkv.api.auditsearch import find_authors
from twistedkv.api.services.history import MAX_AUTHORS
from twistedkv.errors import Code, PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.history_pb2 import AuthorsRequest
from twistedkv.pb.keys import created_at
from twistedkv.server.metrics.metrics import Metrics

_PUT = pb.PutRequest(key=b"k")


def line(second: int, revision: int, user: str, method: str = "KV/Put") -> str:
    """A line as earlier releases wrote it, too."""
    return (
        f'{{"time":"1970-01-01T00:{second // 60:02}:{second % 60:02}.250+00:00","user":"{user}","certificate":"host",'
        f'"method":"{method}","result":"OK","revision":{revision}}}\n'
    )


class LogCase(SynchronousTestCase):
    def setUp(self) -> None:
        directory = TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.path = Path(directory.name, "audit")


class FileTests(LogCase):
    def test_rotated(self) -> None:
        """Each revision is found with few reads, in whichever file it is, among lines of v2 and damaged ones."""
        self.patch(auditsearch, "MAX_BYTES", 20_000)
        for suffix, first in ((".2", 0), (".1", 1010), ("", 2020)):
            lines = [line(each // 100, each, f"u{each}") for each in range(first, first + 1010)]
            other = line(first // 100 + 5, 1, "v2", "v2/PUT")
            Path(f"{self.path}{suffix}").write_text("".join([*lines[:500], other, '{"cut\n[]\n', *lines[500:], "{"]))
        for each in (*range(0, 3030, 101), 499, 500, 1009, 3029):
            self.assertEqual(find_authors(self.path, {each: each // 100}), {each: f"u{each}"})
        self.assertEqual(find_authors(self.path, {3030: 30}), {})

    def test_restored(self) -> None:
        """A revision that was made again after a restore has its new author, or none if another member took it."""
        self.path.write_text(line(10, 5, "old") + line(10, 6, "old") + line(20, 5, "new") + line(20, 7, ""))
        self.assertEqual(find_authors(self.path, {5: 20, 6: 20, 7: 20}), {5: "new", 7: "host"})
        self.assertEqual(find_authors(self.path, {6: 10}, created_s=10.5), {})
        self.assertEqual(find_authors(self.path, {6: 10}, created_s=15), {6: "old"})

    def test_earlier_release(self) -> None:
        """An old line of a transaction does not say whether it changed anything, so it names no author."""
        self.path.write_text(line(10, 5, "ann", "KV/Txn"))
        self.assertEqual(find_authors(self.path, {5: 10}), {})


class ServiceTests(LogCase):
    """A member with an audit log, which gets the calls of :meth:`change`."""

    def setUp(self) -> None:
        super().setUp()
        self.member = member = ServingMember(find_authors=self.find)
        self.addCleanup(member.stop)
        member.clock.advance(100)
        metrics = Metrics()
        metrics.count_calls_of([])
        self.lines: list[str] = []
        self.audit = AuditRecorder(metrics, member.applier, self.write_line, member.member.host.wall_s)

    def write_line(self, line: bytes) -> bool:
        self.lines.append(line.decode())
        return True

    def find(self, seconds: Mapping[int, int]) -> Deferred[dict[int, str]]:
        self.path.write_text("\n".join(self.lines))
        return succeed(find_authors(self.path, seconds))

    def change(self, name: str, request: object, certificate: str) -> None:
        """Begin a call. All that were begun are applied as one batch."""
        audit = self.audit

        class AuditedCall(RecordedCall):
            def reply(self, message: bytes) -> None:
                self.peer, self.began_s = self.peer._replace(common_name=certificate), 0.0
                audit.handled(self, Code.OK)

        self.member.begin(name, request, kind=AuditedCall)

    def authors(self, key: bytes, user: str = "") -> dict[int, str]:
        self.member.turn()
        return dict(self.member.answer("Authors", AuthorsRequest(key=key, revisions=range(-1, 99)), user).authors)

    def test_calls_without_effect(self) -> None:
        """Calls that change nothing are not the author of the change before them, which another member took."""
        create = pb.TxnRequest(compare=[created_at(b"k", 0)], success=[pb.RequestOp(request_put=_PUT)])
        self.member.begin("Put", _PUT)
        self.member.turn()
        self.change("Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))]), "reader")
        self.change("Txn", create, "loser")
        self.member.begin("DeleteRange", pb.DeleteRangeRequest(key=b"k"))
        self.change("DeleteRange", pb.DeleteRangeRequest(key=b"k"), "late")
        self.change("Txn", create, "winner")
        self.change("Txn", create, "loser")
        self.assertEqual(self.authors(b"k"), {4: "winner"})
        self.assertEqual(len(self.lines), 5)

    def test_only_this_key(self) -> None:
        """Deletions of a range and of a lease count for their keys. The authors of other keys are not disclosed."""
        self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=99))
        self.change("Put", pb.PutRequest(key=b"k", lease=1), "ann")
        self.change("Put", pb.PutRequest(key=b"other"), "eve")
        self.change("LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "bob")
        self.change("Put", pb.PutRequest(key=b"other"), "eve")
        self.change("Put", _PUT, "cy")
        self.change("DeleteRange", pb.DeleteRangeRequest(key=b"a", range_end=b"z"), "di")
        self.assertEqual(self.authors(b"k"), {2: "ann", 4: "bob", 6: "cy", 7: "di"})
        self.member.answer("Compact", pb.CompactionRequest(revision=6))
        self.assertEqual(self.authors(b"k"), {6: "cy", 7: "di"})

    def test_refusals(self) -> None:
        """Only a user who may read the key gets an answer, and not for any number of revisions."""
        self.change("Put", _PUT, "ann")
        self.member.add_user("reader", Permission(key=b"k"))
        self.member.add_user("writer", Permission(key=b"k", permType=Permission.WRITE))
        self.member.enable_auth()
        self.assertEqual(self.authors(b"k", "reader"), {2: "ann"})
        request = AuthorsRequest(key=b"k", revisions=[2])
        self.assertIsInstance(self.member.call("Authors", request, "writer").error, PermissionDeniedError)
        request.revisions.extend(range(MAX_AUTHORS))
        self.assertEqual(self.member.call("Authors", request, "reader").error.code, Code.INVALID_ARGUMENT)
