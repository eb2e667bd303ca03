"""The base class of the contract's tests: a backend for each test, helpers to write rows, and assertions.

Every assertion has a *promise*, a sentence that says what the backend has to do. The failure message begins with it.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedkv.storage.backend import Backend, Batch, RevisionRow, pack
from twistedkv.storage.contract.difference import difference

if TYPE_CHECKING:
    _Base = SynchronousTestCase
else:
    _Base = object  # The mixin is not a TestCase, so that trial does not run it on its own.

EVERYTHING = 2**63 - 1  # This is higher than all revisions.
MIB = 1024 * 1024
MAX_STEPS = 10_000  # A compaction must finish within this many steps.


def put(
    main: int, key: bytes, value: bytes = b"value", *, sub: int = 0, version: int = 1, lease: int = 0
) -> RevisionRow:
    """A row that puts ``key``."""
    return RevisionRow(pack(main, sub), key, main, version, lease, value, False)


def tombstone(main: int, key: bytes, *, sub: int = 0) -> RevisionRow:
    """A row that deletes ``key``."""
    return RevisionRow(pack(main, sub), key, 0, 0, 0, b"", True)


class BackendCase(_Base):
    """Opens and closes the backend of each test. Each test starts with an empty database."""

    durable = True  # Whether data survives close(), and a second owner is rejected.
    shrinks = True  # Whether defragment() reduces size().total after deletions.

    def make_backend(self) -> Backend:
        """Return a backend that is not open. All backends of a test must share the same data."""
        raise NotImplementedError

    def make_rival(self) -> Backend:
        """Return a backend to open while another backend is open. It should not wait long for the lock."""
        return self.make_backend()

    def setUp(self) -> None:
        """Open the backend."""
        super().setUp()
        self.backend = self.make_backend()
        self.backend.open()

    def tearDown(self) -> None:
        """Close the backend opened last."""
        self.backend.close()
        super().tearDown()

    def reopen(self) -> None:
        """Close the backend and open the same data with a new one."""
        self.backend.close()
        self.backend = self.make_backend()
        self.backend.open()

    def write(self, *rows: RevisionRow) -> None:
        """Write a batch with these rows."""
        self.backend.write(Batch(list(rows)))

    def assert_promise(self, kept: bool, promise: str, reason: str) -> None:
        """Fail with ``promise`` and ``reason`` unless the promise is kept."""
        if not kept:
            self.fail(f"{promise}: {reason}")

    def assert_result(self, found: object, wanted: object, promise: str, arguments: str = "") -> None:
        """Fail with ``promise``, the call's arguments and the first difference unless both are equal."""
        if found != wanted:
            self.fail(f"{promise}: {arguments and f'with {arguments}, '}{difference(found, wanted)}")

    def assert_error(
        self, expected: type[Exception], promise: str, call: Callable[..., object], *arguments: object
    ) -> str:
        """Fail with ``promise`` unless the call raises the expected error. Returns its message."""
        try:
            call(*arguments)
        except expected as error:
            return str(error)
        except Exception as error:
            raise self.failureException(f"{promise}: it raised {error!r}") from error
        self.fail(f"{promise}: it raised no error")

    def compact_all(self, compacted: int, limit: int = 3) -> int:
        """Complete a compaction in small steps. Returns how many rows were deleted."""
        after, deleted = 0, 0
        for _ in range(MAX_STEPS):
            count, after = self.backend.compact(compacted, after, limit)
            deleted += count
            if after == 0:
                break
        promise = "compact() has to return 0 as the last revision when no rows are left to examine"
        self.assert_promise(after == 0, promise, f"it returned {after} after {MAX_STEPS} steps")
        return deleted

    def needs_durability(self) -> None:
        """Skip the test if the backend is not durable."""
        if not self.durable:
            raise SkipTest("this backend is not durable")


def survivors(rows: Sequence[RevisionRow], compacted: int, last: int = 0) -> list[RevisionRow]:
    """The rows that should be left after a compaction; with ``last``, those that ``surviving`` should return."""
    bound = pack(compacted + 1)
    newest = {row.key: row for row in rows if row.revision < max(bound, pack(last + 1))}
    return [row for row in rows if row.revision >= bound or (newest[row.key] is row and not row.tombstone)]
