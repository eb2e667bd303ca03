"""The authors and messages of changes, from the request to the History service."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.services import ServingMember
from twistedkv.api.services import changes
from twistedkv.errors import Code, PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.pb.history_pb2 import AuthorsRequest, ChangesRequest
from twistedkv.storage.backend import MAX_MAIN
from twistedkv.storage.origins import MAX_MESSAGE_BYTES, find_origins

ALL = {"key": b"\0", "range_end": b"\0"}


def txn(*keys, **fields):
    return pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=key)) for key in keys], **fields)


class ChangesTests(SynchronousTestCase):
    def start(self, *, with_users=False, **options):
        self.member = member = ServingMember(**options)
        self.addCleanup(member.stop)
        if with_users:
            member.add_user("ann", Permission(permType=Permission.READWRITE, key=b"a", range_end=b"b"))
            member.enable_auth()
        return member

    def listed(self, user="root", **request):
        """Revision, author, message and keys of all pages."""
        found, asked = [], ChangesRequest(**request or ALL)
        while True:
            page = self.member.answer("Changes", asked, user)
            found += [(r.revision, r.author, r.message, *(each.key for each in r.keys)) for r in page.revisions]
            asked.position = page.position
            if not page.position:
                return found

    def test_each_kind_of_write(self):
        """Each write has its own message. One that changes nothing does not leave its message to the next one."""
        member = self.start()
        old_read = pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a", revision=2))])
        old_read.MergeFrom(txn(b"d", message=b"nested"))
        for name, request in [
            ("Put", pb.PutRequest(key=b"a", message="größer".encode())),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"missing", message=b"nothing")),
            ("Put", pb.PutRequest(key=b"a")),
            ("Txn", txn(b"b", b"c", message=b"two")),
            ("Txn", txn(b"b")),
            ("Txn", old_read),
            ("DeleteRange", pb.DeleteRangeRequest(key=b"a", message=b"gone")),
            ("Put", pb.PutRequest(key=b"a", prev_kv=True, message=b"back")),
        ]:
            member.answer(name, request)
        messages = [(8, "back"), (7, "gone"), (6, "nested"), (5, ""), (4, "two"), (3, ""), (2, "größer")]
        self.assertEqual([(each[0], each[2]) for each in self.listed()], messages)

    def test_bad_messages_change_nothing(self):
        member = self.start()
        member.answer("Put", pb.PutRequest(key=b"a", message=b"x" * MAX_MESSAGE_BYTES))
        for message in (b"x" * (MAX_MESSAGE_BYTES + 1), b"\xff"):
            for name, request in [
                ("Put", pb.PutRequest(key=b"a", message=message)),
                ("DeleteRange", pb.DeleteRangeRequest(key=b"a", message=message)),
                ("Txn", txn(b"a", message=message)),
            ]:
                self.assertEqual(member.call(name, request).error.code, Code.INVALID_ARGUMENT)
        self.assertEqual(member.store.revision, 2)

    def test_unchecked_message_from_another_release(self):
        self.start().propose(put=pb.PutRequest(key=b"a", message=b"\xff" + b"x" * 5_000))
        self.assertEqual(self.listed(), [(2, "", "\ufffd" + "x" * (MAX_MESSAGE_BYTES - 1), b"a")])

    def test_only_readers_see_authors(self):
        """A user sees the revisions that have changed keys that the user may read, and no other key of those."""
        member = self.start(with_users=True)
        member.answer("Put", pb.PutRequest(key=b"a"), "ann")
        member.answer("Put", pb.PutRequest(key=b"secret", message=b"hidden"), "root")
        member.answer("Txn", txn(b"a", b"secret", message=b"both"), "root")
        self.assertEqual(
            self.listed("ann", key=b"a", range_end=b"b"), [(4, "root", "both", b"a"), (2, "ann", "", b"a")]
        )
        found = member.answer("Authors", AuthorsRequest(key=b"a", revisions=[-1, 2, 3, 4, 2**62]), "ann")
        self.assertEqual((dict(found.authors), dict(found.messages)), ({2: "ann", 4: "root"}, {4: "both"}))
        for name, request in [("Changes", ChangesRequest(**ALL)), ("Authors", AuthorsRequest(key=b"secret"))]:
            self.assertIsInstance(member.call(name, request, "ann").error, PermissionDeniedError)

    def test_leases(self):
        """A revocation has an author, unless it cannot be told from an expiry."""
        member = self.start(with_users=True)
        for user in ("ann", "root"):
            lease = member.answer("LeaseGrant", pb.LeaseGrantRequest(TTL=60), "ann").ID
            member.answer("Put", pb.PutRequest(key=b"a", lease=lease), "ann")
            member.answer("LeaseRevoke", pb.LeaseRevokeRequest(ID=lease), user)
        self.assertEqual([each[1] for each in self.listed()], ["", "ann", "ann", "ann"])

    def test_without_authors(self):
        """The names are not stored, and those from elsewhere are not shown. Messages stay."""
        member = self.start(with_users=True, history_authors="false")
        member.answer("Put", pb.PutRequest(key=b"a", message=b"why"), "ann")
        member.applier.records_authors = True
        member.answer("Put", pb.PutRequest(key=b"a"), "ann")
        member.applier.records_authors = False
        self.assertEqual(self.listed(), [(3, "", "", b"a"), (2, "", "why", b"a")])
        self.assertEqual(find_origins(member.backend, [2]), {2: ("", "why", 0)})

    def test_pages(self):
        """Pages of any size have each change once, also if they end within a revision."""
        member = self.start()
        member.answer("Txn", txn(b"a", b"b", b"c"))
        member.answer("Txn", txn(b"d", b"z"))
        for rows, size_bytes in [(1, 99), (2, 99), (4, 99), (99, 1), (99, 3)]:
            self.patch(changes, "PAGE_ROWS", rows)
            self.patch(changes, "PAGE_BYTES", size_bytes)
            keys = [key for each in self.listed(key=b"a", range_end=b"e") for key in each[3:]]
            self.assertEqual(keys, [b"d", b"c", b"b", b"a"])
        self.assertEqual({each[0] for each in self.listed(**ALL, before=3)}, {2})

    def test_compaction(self):
        """A message is deleted with its revision. That of a key's current value stays."""
        member = self.start()
        for key, message in [(b"a", b"stays"), (b"b", b"goes"), (b"b", b"last")]:
            member.answer("Put", pb.PutRequest(key=key, message=message))
        member.call("Compact", pb.CompactionRequest(revision=4))
        member.clock.pump([1] * 5)
        self.assertEqual([each.last for each in member.backend.scan_origins(0, MAX_MAIN, 9)], [2, 4])
        self.assertEqual(self.listed(), [(4, "", "last", b"b"), (2, "", "stays", b"a")])
        self.assertEqual(dict(member.answer("Authors", AuthorsRequest(key=b"a", revisions=[2])).messages), {2: "stays"})
