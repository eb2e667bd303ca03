"""The audit of the crash tests notices each kind of lost or changed write."""

from collections.abc import Sequence

from twisted.trial.unittest import SynchronousTestCase

from tests.support.load.crash import Auditor, Violation
from tests.support.load.model import StoreModel
from twistedkv.pb.kv_pb2 import KeyValue


class FakeHistory:
    """A history made from a list of changes, which tests can modify."""

    def __init__(self, history: Sequence[dict[bytes, bytes | None]]) -> None:
        self.models = [StoreModel()]
        for length in range(len(history)):
            model = StoreModel()
            for changes in history[: length + 1]:
                model.apply(changes)
            self.models.append(model)

    def revision(self) -> int:
        """The last revision."""
        return self.models[-1].revision

    def puts_at(self, revision: int) -> tuple[Sequence[KeyValue], int]:
        """The puts of this revision."""
        live = self.live_at(revision)
        return [kv for kv in live if kv.mod_revision == revision], len(live)

    def live_at(self, revision: int) -> Sequence[KeyValue]:
        """The keys as of this revision."""
        return list(self.models[revision - 1].live.values())

    def hash_kv(self) -> int:
        """The hash of the last revision."""
        return self.models[-1].hash_kv()


class AuditorTests(SynchronousTestCase):
    """The audit accepts correct histories and reports each kind of violation."""

    def setUp(self) -> None:
        self.written: list[dict[bytes, bytes | None]] = [{b"a": b"1"}, {b"b": b"2"}, {b"a": None, b"c": b"3"}]
        self.auditor = Auditor()
        for revision, changes in enumerate(self.written[:2], 2):
            self.auditor.acknowledge(revision, changes)

    def test_a_kept_promise_passes(self) -> None:
        """The audit passes if all acknowledged writes are there, with or without a write in doubt."""
        self.auditor.leave_in_doubt({b"a": None, b"c": b"3", b"nothing there": None})
        self.auditor.audit(FakeHistory(self.written[:2]))
        self.auditor.leave_in_doubt(self.written[2])
        self.auditor.audit(FakeHistory(self.written))
        self.assertEqual((self.auditor.adopted, self.auditor.model.revision), (1, 4))

    def test_a_lost_write_is_found(self) -> None:
        """A missing acknowledged write is a violation."""
        with self.assertRaisesRegex(Violation, r"\[3\] are lost"):
            self.auditor.audit(FakeHistory(self.written[:1]))

    def test_a_changed_write_is_found(self) -> None:
        """A revision with other changes than acknowledged is a violation."""
        with self.assertRaisesRegex(Violation, "acknowledged as"):
            self.auditor.audit(FakeHistory([{b"a": b"1"}, {b"b": b"other"}]))

    def test_a_write_of_nobody_is_found(self) -> None:
        """A revision that no writer made is a violation."""
        with self.assertRaisesRegex(Violation, "written by nobody"):
            self.auditor.audit(FakeHistory(self.written))

    def test_a_repeated_revision_is_found(self) -> None:
        """Acknowledging two writes with the same revision is a violation, within a round and across rounds."""
        with self.assertRaisesRegex(Violation, "given out twice"):
            self.auditor.acknowledge(3, {b"x": b"y"})
        self.auditor.audit(FakeHistory(self.written[:2]))
        with self.assertRaisesRegex(Violation, "given out twice"):
            self.auditor.acknowledge(3, {b"x": b"y"})

    def test_a_store_that_goes_back_is_found(self) -> None:
        """A store that returns to an older revision is a violation."""
        self.auditor.audit(FakeHistory(self.written[:2]))
        with self.assertRaisesRegex(Violation, "went back"):
            self.auditor.audit(FakeHistory(self.written[:1]))

    def test_a_failing_writer_is_heard(self) -> None:
        """An error of a writer ends the wait and the audit. So do too few writes."""
        with self.assertRaisesRegex(Violation, "2 of 3 writes"):
            self.auditor.wait_for(3, 0.01)
        self.auditor.fail(ZeroDivisionError())
        with self.assertRaises(ZeroDivisionError):
            self.auditor.wait_for(3, 0.01)
        with self.assertRaises(ZeroDivisionError):
            self.auditor.audit(FakeHistory(self.written[:2]))

    def test_a_rewritten_past_is_found(self) -> None:
        """A changed old revision is detected by HashKV, even if the latest values are correct."""
        self.auditor.acknowledge(4, {b"a": b"4"})
        history = FakeHistory([*self.written[:2], {b"a": b"4"}])
        forged = FakeHistory([{b"a": b"0"}, {b"b": b"2"}, {b"a": b"4"}])
        history.hash_kv = forged.hash_kv  # type: ignore[method-assign]
        with self.assertRaisesRegex(Violation, "HashKV"):
            self.auditor.audit(history)
