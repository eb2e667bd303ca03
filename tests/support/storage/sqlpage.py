"""The queries in ``docs/sql.md`` and ``examples/sql`` have the results that they promise, in every database."""

from collections.abc import Mapping

from tests import ROOT
from tests.support.manual.documentation import blocks
from tests.support.manual.examplefiles import example
from tests.support.storage.databases import Rows, WithBackend, with_unix_times
from twistedkv.state.lease import StoredLease, encode_record, record_key
from twistedkv.storage.backend import Batch, Bucket
from twistedkv.storage.contract import put, tombstone

PAGE = ROOT / "docs" / "sql.md"
FILES = {
    "SQLite": example("sql/sqlite.sql"),
    "PostgreSQL": example("sql/postgresql.sql"),
    "MySQL": example("sql/mysql.sql"),
}

HOLDER, WAITER, UNUSED = 0x694D81AAAAAAAA01, 0x7, 0x694D81AAAAAAAA03
LOCKS = {HOLDER: f"/jobs/nightly/{HOLDER:x}", WAITER: f"/jobs/nightly/{WAITER:x}"}
ROWS = [
    put(2, b"/config/theme", b"light"),
    put(3, b"/config/lang", b"de"),
    put(4, LOCKS[HOLDER].encode(), b"", lease=HOLDER),
    put(5, LOCKS[WAITER].encode(), b"", lease=WAITER),
    put(6, b"/config/theme", b"dark", version=2),
    put(7, b"/old", b"x"),
    tombstone(8, b"/old"),
    put(9, b"/config/theme", b"blue", version=3),
    put(10, b"/config/photo", bytes(1000)),
]
EARLIER_S = 10_000  # The revisions up to 7 are older than an hour.


class PageCases(WithBackend):
    """A mixin that runs the queries on one database."""

    def test_queries(self) -> None:
        """Each query has this result."""
        ((current,),) = with_unix_times(self.select("SELECT CURRENT_TIMESTAMP"))
        assert isinstance(current, float)
        now = int(current)
        leases = [StoredLease(each, 60) for each in (HOLDER, WAITER, UNUSED)]
        self.backend.write(Batch(ROWS, {(Bucket.LEASES, record_key(each.id)): encode_record(each) for each in leases}))
        self.set_times({2: now - EARLIER_S, 8: now})
        on_page = [block.code for block in blocks(PAGE.read_text()) if block.code.startswith("SELECT")]
        for query, wanted in zip(on_page + self._queries_in_file()[:-2], _results(now).values(), strict=True):
            self.assertEqual(with_unix_times(self.select(query)), wanted, query)

    def test_raw_keys(self) -> None:
        """The faster queries find the same."""
        self.backend.write(Batch(ROWS))
        one, prefix = self._queries_in_file()[-2:]
        self.assertEqual(self.select(one), self.select("SELECT * FROM keys WHERE key = '/config/theme'"))
        self.assertCountEqual(self.select(prefix), self.select("SELECT * FROM keys WHERE key LIKE '/config/%'"))
        self.assertEqual(len(self.select(prefix)), 3)

    def _queries_in_file(self) -> list[str]:
        """The queries in this database's file, without their comments."""
        lines = [line for line in FILES[self.name].read_text().splitlines(True) if not line.startswith("--")]
        return "".join(lines).strip().split("\n\n")


def _results(now: int) -> Mapping[str, Rows]:
    """The result of each query, in the order of the page and then of the files. The titles are not compared."""
    earlier = now - EARLIER_S
    binary = "\\x" + "00" * 1000
    config = [("/config/lang", "de"), ("/config/photo", binary), ("/config/theme", "blue")]
    past = [("/config/lang", "de"), ("/config/theme", "dark"), (LOCKS[HOLDER], ""), (LOCKS[WAITER], "")]
    return {
        "Which keys begin with `/config/`?": config,
        "What was this key before?": [
            (9, now, False, "blue"),
            (6, earlier, False, "dark"),
            (2, earlier, False, "light"),
        ],
        "What did all keys look like at revision 6?": past,
        "Which keys are the biggest?": [
            ("/config/photo", 1013),
            (LOCKS[HOLDER], 30),
            ("/config/theme", 17),
            (LOCKS[WAITER], 15),
            ("/config/lang", 14),
        ],
        "Which keys take the most space with their history?": [
            ("/config/photo", 1, 1013),
            ("/config/theme", 3, 52),
            (LOCKS[HOLDER], 1, 30),
            (LOCKS[WAITER], 1, 15),
            ("/config/lang", 1, 14),
            ("/old", 2, 9),
        ],
        "What has changed in the last hour?": [
            (8, "/old", None, True),
            (9, "/config/theme", "blue", False),
            (10, "/config/photo", binary, False),
        ],
        "How many keys are there below each first part of the path?": [("/config/", 3), ("/jobs/", 2)],
        "Who holds locks, and who waits for them?": [
            (LOCKS[HOLDER], f"{HOLDER:016x}", earlier, 1),
            (LOCKS[WAITER], f"{WAITER:016x}", earlier, 2),
        ],
        "Which leases have no keys?": [(f"{UNUSED:016x}", 60)],
        "Which keys change most often?": [
            ("/config/theme", 3, now),
            ("/config/lang", 1, earlier),
            ("/config/photo", 1, now),
            (LOCKS[HOLDER], 1, earlier),
            (LOCKS[WAITER], 1, earlier),
        ],
    }
