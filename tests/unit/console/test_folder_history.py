"""The pages of a folder's history."""

from typing import Any

from tests.support.clientside.memorycluster import MemoryClusterCase
from twistedkv.console.actions import history
from twistedkv.console.encoding import base64_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import CHANGES


class FolderHistoryTests(MemoryClusterCase):
    def setUp(self) -> None:
        super().setUp()
        self.cluster.methods = dict(self.member.table.by_path)
        self.session = ConsoleSession(self.channel())

    def put(self, message: bytes, continues: int = 0) -> int:
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"f/%d" % self.member.store.revision))
        self.member.answer("Txn", pb.TxnRequest(success=[put], message=message, continues=continues))
        return self.member.store.revision

    def read(self, before: str = "0") -> Any:
        return self.begin(history.read_folder_history(self.session, {"prefix": base64_of(b"f/"), "before": before}))

    def test_page_ends_with_a_whole_group(self) -> None:
        """A change that others made during an import is on the same page as that import, and on no other."""
        self.patch(history, "PAGE_ENTRIES", 1)
        self.put(b"earlier")
        first = self.put(b"import")
        self.put(b"meanwhile")
        self.put(b"import", first)
        page = self.successResultOf(self.read())
        self.assertEqual(
            [(each["message"], each["count"]) for each in page["changes"]], [("import", 2), ("meanwhile", 1)]
        )
        page = self.successResultOf(self.read(page["next"]))
        self.assertEqual([each["message"] for each in page["changes"]], ["earlier"])
        self.assertEqual(self.successResultOf(self.read(page["next"])), {"changes": [], "compacted": 0})

    def test_server_without_the_method(self) -> None:
        """The page gets an error, and not an empty history."""
        del self.cluster.methods[CHANGES.path]
        self.assertEqual(self.failureResultOf(self.read(), KVError).value.code, Code.UNIMPLEMENTED)
