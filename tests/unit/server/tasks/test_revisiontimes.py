"""The times of revisions on members that were down, and with wrong clocks."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import WiredCase
from tests.support.storage.databases import sqlite_at
from twistedkv.api.services.history import UndatedError, find_times
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.server.tasks import revisiontimes
from twistedkv.server.tasks.revisiontimes import CHECK_S, PromptnessCheck, TimeCorrection, is_leap
from twistedkv.storage.backend import Batch, RevisionTime
from twistedkv.storage.memory import MemoryBackend

YEAR_S = 365 * 86_400
NOW = 1_800_000_000


class LeapTests(SynchronousTestCase):
    def is_leap(self, *seconds: int) -> bool:
        """Whether these times, which are relative to the current time, have a leap."""
        results = []
        for backend in (MemoryBackend(), sqlite_at(self.mktemp())):
            backend.open()
            self.addCleanup(backend.close)
            backend.write(Batch(times=[RevisionTime(number, NOW + each) for number, each in enumerate(seconds, 2)]))
            results.append(is_leap(backend, NOW))
        self.assertEqual(*results)
        return results[0]

    def test_a_clock_that_was_ahead(self) -> None:
        self.assertTrue(self.is_leap(-900, -100, YEAR_S, YEAR_S + 50))
        self.assertTrue(self.is_leap(-5, 0, 300))

    def test_a_clock_that_is_behind(self) -> None:
        """It finds no leap, whether it is before all times, among them, or in a pause."""
        for seconds in ((YEAR_S, YEAR_S + 9), (-20, -10, 10, 20, 300), (-5000, 300), (-100, 5000, 9000)):
            self.assertFalse(self.is_leap(*seconds))


class MemberTimesTests(WiredCase):
    def setUp(self) -> None:
        super().setUp()
        self.clock.advance(NOW)
        self.offsets_s = {1: 0, 2: 0, 3: 0}
        self.tasks = {}

    def start(self, station):
        member, number = super().start(station), station.member_id
        cluster_clock = member.state.cluster_clock
        cluster_clock.wall_s = self.wires.clocks[number] = lambda: self.clock.seconds() + self.offsets_s[number]
        self.tasks[number] = [
            TimeCorrection(member.state.database, self.clock.seconds, self.clock),
            PromptnessCheck(cluster_clock, member.requests.reads, lambda: True, self.clock),
        ]
        for task in self.tasks[number]:
            task.startService()
        return member

    def stop(self, station):
        for task in self.tasks[station.member_id]:
            task.stopService()
        super().stop(station)

    def put(self, station) -> int:
        """Make a revision through a member, some seconds after the last one. Returns the true time."""
        self.run_for(3 * CHECK_S)
        second = int(self.clock.seconds())
        self.done(station.put(b"k"))
        self.run_for(3 * CHECK_S)
        return second

    def ask(self, station, **request):
        database, revision = station.member.state.database, station.member.state.applier.store.revision
        self.successResultOf(database.flush())
        return find_times(
            station.backend, TimesRequest(**request), 1, revision, database.times.doubted_after or database.times.now()
        )

    def times(self, station) -> list[int]:
        return list(self.ask(station, revisions=range(2, station.member.state.applier.store.revision + 1)).seconds)

    def test_a_member_that_was_down(self) -> None:
        self.cluster()
        leader, (late, other) = self.leader(), self.followers()
        made = [self.put(late)]
        self.stop(late)
        made += [self.put(leader), self.put(other)]
        self.start(late)
        self.assert_equal_states()
        self.assertEqual([self.times(each) for each in self.running()], [made] * 3)

    def test_entries_without_a_time(self) -> None:
        """A member dates them only while it is up to date, and refuses the times that depend on the others."""
        self.cluster()
        leader, (late, other) = self.leader(), self.followers()
        leader.member.requests.proposals.time_field = bytes
        first = self.put(leader)
        self.stop(late)
        missed = self.put(leader)
        self.start(late)
        self.assert_equal_states()
        self.run_for(3 * CHECK_S)
        back = int(self.clock.seconds())
        last = self.put(leader)
        self.assertEqual((self.times(other), self.times(late)), ([first, missed, last], [first, 0, last]))
        self.assertEqual(self.ask(late, seconds=[first - 1, back, last]).revisions, [1, 3, 4])
        self.assertRaises(UndatedError, self.ask, late, seconds=[missed])

    def test_one_wrong_clock_among_three(self) -> None:
        stations, made = self.cluster(), []
        self.leader()
        for self.offsets_s[2] in (YEAR_S, -YEAR_S, 0):
            made += [self.put(each) for each in stations]
        self.assertEqual([self.times(each) for each in stations], [made] * 3)

    def test_a_single_clock_was_ahead(self) -> None:
        """What it has dated becomes undated, and new revisions get the right time as soon as it is right again."""
        (alone,), made = self.cluster(1), []
        for self.offsets_s[1] in (0, YEAR_S, 0, 0):
            made.append(self.put(alone))
        self.assertEqual(self.times(alone), [made[0], 0, *made[2:]])
        self.assertRaises(UndatedError, self.ask, alone, seconds=[made[1]])

    def test_a_single_clock_was_a_little_ahead(self) -> None:
        """What it has dated stays refused after the real time has passed that date."""
        (alone,), made = self.cluster(1), []
        for self.offsets_s[1] in (0, 60, 60, 0):
            made.append(self.put(alone))
        for _ in range(15):
            self.assertRaises(UndatedError, self.ask, alone, seconds=[made[3]])
            self.run_for(5)
        last = self.put(alone)
        self.assertEqual(self.times(alone), [made[0], 0, 0, 0, last])

    def test_a_single_clock_is_set_into_a_pause(self) -> None:
        """That looks like a leap of the times after the pause, but they stay."""
        (alone,) = self.cluster(1)
        made = [self.put(alone)]
        self.run_for(60)
        made.append(self.put(alone))
        self.offsets_s[1] = made[0] + 1 - self.clock.seconds()
        self.run_for(5)
        self.offsets_s[1] = 0
        self.run_for(100)
        self.assertEqual(self.times(alone), made)

    def test_a_single_clock_was_behind(self) -> None:
        (alone,), made = self.cluster(1), []
        for self.offsets_s[1] in (0, -YEAR_S, 0):
            made.append(self.put(alone))
        self.assertEqual(self.times(alone), [made[0], 0, made[2]])

    def test_a_single_clock_was_ahead_from_the_beginning(self) -> None:
        """That looks like a clock that is behind now, so times are refused until the clock is trusted."""
        self.patch(revisiontimes, "MAX_WAIT_S", 30)
        self.offsets_s[1] = YEAR_S
        (alone,) = self.cluster(1)
        self.put(alone)
        self.offsets_s[1] = 0
        self.assertRaises(UndatedError, self.ask, alone, seconds=[self.put(alone)])
        self.run_for(30)
        last = self.put(alone)
        self.assertEqual(self.times(alone), [0, 0, last])
