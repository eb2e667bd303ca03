"""The work of PostgreSQL does not depend on its statistics about the tables."""

import json
from collections.abc import Callable
from typing import Any

from sqlalchemy import Connection
from twisted.trial.unittest import SynchronousTestCase

from tests.support.servers.launchers.postgresql import UNSAFE, Server, connect
from twistedkv.storage.backend import Batch, Bucket, RevisionTime, pack
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put
from twistedkv.storage.postgresql.dialect import PostgreSQL
from twistedkv.storage.sql.backend import SQLBackend

ROWS = 2_000
PREPARED_AFTER = 12  # The driver prepares a statement after five executions, and the server plans it five more times.
EXPLAIN_ALL = "LOAD 'auto_explain'; " + "; ".join(
    f"SET auto_explain.log_{setting}"
    for setting in ("min_duration=0", "analyze=on", "buffers=on", "timing=off", "format=json", "level=warning")
)


def rows_visited(node: dict[str, Any]) -> int:
    """How many rows a node of a plan and the nodes below it have returned or compared."""
    rows = sum(node.get(name, 0) for name in ("Actual Rows", "Rows Removed by Filter", "Rows Removed by Join Filter"))
    return round(rows * node["Actual Loops"]) + sum(map(rows_visited, node.get("Plans", ())))


def work_of(connection: Connection | None, call: Callable[[], object]) -> int:
    """The rows and pages that the server visits for the statements of a call."""
    assert connection is not None
    session: Any = connection.connection.driver_connection
    plans = []

    def note(notice: Any) -> None:
        plans.append(json.loads(notice.message_primary.partition("plan:")[2])["Plan"])

    session.execute(EXPLAIN_ALL)
    session.add_notice_handler(note)
    call()
    session.execute("RESET auto_explain.log_min_duration")  # in a transaction, only this ends the last statement
    session.remove_notice_handler(note)
    assert plans
    return sum(rows_visited(plan) + plan["Shared Hit Blocks"] + plan["Shared Read Blocks"] for plan in plans)


class StatisticsTests(SynchronousTestCase):
    """A server that takes statistics only when the test says so."""

    def setUp(self) -> None:
        self.server = Server(f"{UNSAFE} -c autovacuum=off")
        self.addCleanup(self.server.remove)
        self.backend = SQLBackend(PostgreSQL(self.server.url))
        self.addCleanup(self.backend.close)

    def execute(self, *statements: str) -> None:
        with connect(self.server.url) as connection:
            for statement in statements:
                connection.execute(statement)

    def begin(self) -> None:
        """Begin with new tables and a new session."""
        self.backend.close()
        self.execute("DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
        self.backend.open()
        self.last = 0

    def write(self, count: int, keys: int, prefix: bytes = b"k") -> None:
        """Write revisions of so many keys, each with a time of its own."""
        mains = range(self.last + 1, self.last + count + 1)
        rows = [put(main, b"%b%04d" % (prefix, main % keys)) for main in mains]
        self.backend.write(Batch(rows, times=[RevisionTime(main, main) for main in mains]))
        self.backend.count_at(b"k", None, EVERYTHING)  # updates the index
        self.last += count

    def calls(self) -> dict[str, Callable[[], object]]:
        backend, last = self.backend, self.last
        mains = range(max(last - 50, 1), last + 1)
        some = list(map(pack, mains))
        return {
            "write": lambda: backend.write(Batch(records={(Bucket.META, b"applied"): b"1"})),
            "size": backend.size,
            "range_at": lambda: backend.range_at(b"k0007", None, some[0]),
            "keys_at": lambda: backend.keys_at(b"k", FROM_KEY, some[0], 100),
            "keys_at with a long history": lambda: backend.keys_at(b"h", b"i", some[0], 100),
            "count_at": lambda: backend.count_at(b"a", b"z", some[0]),
            "scan": lambda: backend.scan(some[0], EVERYTHING, 20),
            "rows": lambda: backend.rows(some),
            "rows_at": lambda: backend.rows_at([(b"k0007", some[0]), (b"h0007", some[0]), (b"none", some[0])], 100),
            "previous_rows": lambda: backend.previous_rows(some),
            "next_changes": lambda: backend.next_changes(b"k0007", b"k0008", some[0], some[-1], 20),
            "surviving": lambda: backend.surviving(some[0], EVERYTHING, last, 20),
            "times": lambda: backend.times(mains),
            "first_after": lambda: backend.first_after(mains),
            "overwrite": lambda: backend.overwrite(Batch(backend.rows(some))),
            "quick_check": backend.quick_check,
            "scrub": lambda: list(backend.scrub()),
            "compact": lambda: backend.compact(last, 0, 2 * ROWS),
        }

    def work_after(self, before: Callable[[], None], *, analyzes: bool = False) -> dict[str, int]:
        """The work of each call, for rows that were written after ``before``."""
        self.begin()
        before()
        self.write(ROWS // 2, keys=20, prefix=b"h")
        self.write(ROWS // 2, keys=ROWS // 5)
        if analyzes:
            self.execute("ANALYZE")
        with self.backend.reading() as reader:
            checks = {each.__name__: each for each in (reader.index_gaps, reader.wrong_entries)}
            work = {name: work_of(reader._connection, check) for name, check in checks.items()}
        return work | {name: work_of(self.backend._connection, call) for name, call in self.calls().items()}

    def test_wrong_statistics(self) -> None:
        """No call takes much more work than with fresh statistics."""

        def missing() -> None:
            pass

        def of_one_key() -> None:
            self.write(200, keys=1)
            self.execute("VACUUM ANALYZE")

        def of_empty_pages() -> None:
            self.write(ROWS, keys=ROWS)
            self.execute("DELETE FROM revisions", "DELETE FROM key_revisions", "DELETE FROM revision_times")
            self.execute("VACUUM (ANALYZE, TRUNCATE false)")

        def of_prepared_statements() -> None:
            self.write(3, keys=3)
            self.execute("VACUUM ANALYZE")
            for _ in range(PREPARED_AFTER):
                self.write(2, keys=1)
                for call in self.calls().values():
                    call()

        fresh = self.work_after(missing, analyzes=True)
        for statistics in (missing, of_one_key, of_empty_pages, of_prepared_statements):
            work = self.work_after(statistics)
            slow = {name: (work[name], usual) for name, usual in fresh.items() if work[name] > 3 * usual + 500}
            self.assertEqual(slow, {}, statistics.__name__)

    def test_compaction_of_many_times(self) -> None:
        """The work of a step grows linearly with its rows, if each of them has a time that is dropped."""
        work = []
        for count in (ROWS // 2, 2 * ROWS):
            self.begin()
            self.write(count, keys=5)
            work.append(work_of(self.backend._connection, lambda: self.backend.compact(self.last, 0, self.last)))
        self.assertLess(work[1], 5 * work[0])
