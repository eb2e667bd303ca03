"""The part of the contract about failed writes, reopening, and locking."""

from concurrent.futures import Future, wait
from threading import Thread

from twistedkv.storage.backend import FROM_KEY, Backend, BackendError, Batch, Bucket
from twistedkv.storage.contract.case import EVERYTHING, BackendCase, put
from twistedkv.storage.sql.backend import SQLBackend


class DurabilityContract(BackendCase):
    """Tests that a batch is written completely or not at all, and that written data stays."""

    longest_refusal_s = 120.0  # An open() that takes longer is assumed to wait for the lock forever.

    def test_refused_batch_leaves_nothing(self) -> None:
        """A batch that fails halfway changes neither rows nor records, and the next valid one is accepted."""
        first = put(5, b"first")
        self.backend.write(Batch([first], {(Bucket.META, b"applied"): b"1"}))
        bad = Batch([put(6, b"new"), put(5, b"again"), put(7, b"new")], {(Bucket.META, b"applied"): b"2"})
        promise = "write() has to raise BackendError for a batch with a revision that exists"
        self.assert_error(BackendError, promise, self.backend.write, bad)
        promise = "write() must not change anything when it raises BackendError"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [first], promise)
        self.assert_result(self.backend.range_at(b"", FROM_KEY, EVERYTHING), [first], promise)
        self.assert_result(self.backend.records(Bucket.META), {b"applied": b"1"}, promise)
        self.backend.write(Batch([put(6, b"new")], {(Bucket.META, b"applied"): b"2"}))
        promise = "write() has to work again after it has raised BackendError"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [first, put(6, b"new")], promise)
        self.assert_result(self.backend.records(Bucket.META), {b"applied": b"2"}, promise)

    def test_data_survives_reopening(self) -> None:
        """Data survives closing and reopening, and more can be added."""
        self.needs_durability()
        self.backend.write(Batch([put(1, b"a"), put(2, b"b")], {(Bucket.AUTH, b"enabled"): b"1"}))
        self.backend.range_at(b"a", None, EVERYTHING)
        self.write(put(3, b"a", b"newer"))
        self.reopen()
        self.write(put(4, b"c"))
        self.backend.sync()
        self.reopen()
        promise = "all data that was written has to be there after close() and open()"
        left = [put(3, b"a", b"newer"), put(2, b"b"), put(4, b"c")]
        self.assert_result(self.backend.range_at(b"", FROM_KEY, EVERYTHING), left, promise)
        self.assert_result(self.backend.records(Bucket.AUTH), {b"enabled": b"1"}, promise)

    def test_second_open_is_refused(self) -> None:
        """A second owner is rejected with a one-line error. The first keeps working and releases the lock on close."""
        self.needs_durability()
        self.write(put(1, b"key"))  # A lock must outlast both a commit and a rollback.
        self.assert_error(BackendError, "write() has to refuse a revision that exists", self.write, put(1, b"again"))
        promise = "open() has to raise BackendError while another backend has the data open"
        if isinstance(self.backend, SQLBackend):
            promise += ", so on_connect() has to take a lock that lasts as long as the connection"
        # The rival is opened in a thread, so that a backend that waits forever fails the test instead of hanging it.
        outcome: Future[None] = Future()
        Thread(target=self._open_rival, args=(promise, outcome), daemon=True).start()
        wait([outcome], self.longest_refusal_s)
        self.assert_promise(outcome.done(), promise, f"it still waits after {self.longest_refusal_s:g} s")
        outcome.result()
        self.write(put(2, b"key"))
        self.reopen()
        promise = "a backend has to keep working after another one was refused the same data"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10), [put(1, b"key"), put(2, b"key")], promise)

    def _open_rival(self, promise: str, outcome: Future[None]) -> None:
        try:
            second = self.make_rival()
            try:
                message = self.assert_error(BackendError, promise, second.open)
            finally:
                self.assert_closes(second, "close() has to do nothing after open() has raised BackendError")
            self.assert_result(len(message.splitlines()), 1, "the message of BackendError has to be one line")
        except BaseException as error:
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    def test_closing_twice(self) -> None:
        """A backend can be closed twice."""
        self.backend.close()
        self.assert_closes(self.backend, "close() has to do nothing when it is called again")

    def assert_closes(self, backend: Backend, promise: str) -> None:
        """Fail with ``promise`` if the backend cannot be closed."""
        reason = ""
        try:
            backend.close()
        except Exception as error:
            reason = f"it raised {error!r}"
        self.assert_promise(not reason, promise, reason)
