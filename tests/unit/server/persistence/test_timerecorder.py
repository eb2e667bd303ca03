"""Which times a member records for its revisions."""

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.persistence.timerecorder import TimeRecorder


class TimeRecorderTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.now_s = 1_000.5

    def recorder(self, wal_end: int = 0, wal_written_s: float = 0.0) -> TimeRecorder:
        return TimeRecorder(lambda: self.now_s, wal_end, wal_written_s)

    def test_one_time_for_each_second(self) -> None:
        """A second with changes has one time, with its first revision."""
        recorder = self.recorder()
        for revision, now_s in ((1, 1_000.1), (2, 1_000.5), (5, 1_000.9), (6, 1_001.0), (6, 1_002.0), (9, 1_004.0)):
            self.now_s = now_s
            recorder.record(revision, 7)
        self.assertEqual(recorder.take(), [(2, 1_000), (6, 1_001), (7, 1_004)])
        self.assertEqual(recorder.take(), [])

    def test_clock_is_set_back(self) -> None:
        """Seconds never decrease: changes count as made in the last second until the clock has passed it."""
        recorder = self.recorder()
        recorder.begin(10, 2_000)
        for revision, now_s in ((11, 1_000.0), (12, 2_000.9), (13, 2_001.0)):
            self.now_s = now_s
            recorder.record(revision, 7)
        self.assertEqual(recorder.take(), [(13, 2_001)])

    def test_state_without_times(self) -> None:
        """The last revision of a state without times counts as reached at the start, so that the history can be read
        from then on."""
        recorder = self.recorder()
        recorder.begin(10, 0)
        recorder.record(10, 7)
        self.now_s += 60
        recorder.record(11, 8)
        self.assertEqual(recorder.take(), [(10, 1_000), (11, 1_060)])

    def test_replayed_changes(self) -> None:
        """Changes replayed from the log count as made when it was last written, together with the first entry of the
        new term; later ones as made now."""
        recorder = self.recorder(wal_end=50, wal_written_s=700.2)
        recorder.begin(10, 600)
        recorder.record(15, 40)
        recorder.record(20, 51)
        recorder.record(21, 52)
        self.assertEqual(recorder.take(), [(11, 700), (21, 1_000)])

    def test_log_from_the_future(self) -> None:
        """If the log was last written before the clock was set back, replayed changes count as made now."""
        recorder = self.recorder(wal_end=50, wal_written_s=9_999.0)
        recorder.record(2, 40)
        self.assertEqual(recorder.take(), [(2, 1_000)])
