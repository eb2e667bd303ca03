"""The time of day that a member takes from the voters' clocks."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.wires import founder
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.server.clusterclock import ClusterClock
from twistedkv.state.cluster.members import Membership
from twistedkv.state.entrytime import MAX_SECOND, second_in
from twistedkv.state.v2.requests import encode_entry

NOW = 1_800_000_000


def clock_of(readings: list) -> ClusterClock:
    """The clock of the first of some voters, whose machines show these times."""
    members = Membership({number: founder(number) for number in range(1, len(readings) + 1)})
    clock = ClusterClock(1, members, lambda: readings[0], lambda: 0.0)
    clock.peer_wall_s = lambda member_id: readings[member_id - 1]
    return clock


class ClusterClockTests(SynchronousTestCase):
    def test_a_minority_is_outvoted(self):
        for readings in ([NOW], [5, NOW, NOW], [2 * NOW, NOW, NOW], [NOW, 5, NOW], [5, NOW, NOW, NOW, 2 * NOW]):
            self.assertEqual((clock_of(readings).second(), clock_of(readings).time_s()), (NOW, NOW), readings)

    def test_own_clock_is_used_if_it_is_close(self):
        """Readings of other clocks are less precise."""
        for readings in ([NOW, NOW - 0.5, NOW - 0.5], [NOW, NOW - 8], [NOW, None, NOW]):
            self.assertEqual(clock_of(readings).second(), NOW, readings)

    def test_no_time_without_a_majority_or_out_of_range(self):
        for readings in ([NOW, NOW + 60], [NOW, None, None], [NOW, None, NOW - 60], [-5], [MAX_SECOND + 1]):
            clock = clock_of(readings)
            self.assertEqual((clock.second(), clock.field(), clock.time_s()), (0, b"", readings[0]), readings)

    def test_the_first_readings_count_at_once_and_a_new_voter_needs_none(self):
        readings = [NOW + 3_600, None, None]
        clock = clock_of(readings)
        self.assertEqual(clock.field(), b"")
        readings[1:] = NOW, NOW
        self.assertEqual(second_in(clock.field()), NOW)
        readings[:] = NOW, None, None
        self.assertEqual(clock.second(), NOW)

    def test_field_follows_the_clock_in_both_directions(self):
        readings = [0.0]
        clock = clock_of(readings)
        for readings[0] in (NOW + 0.5, NOW + 0.99, NOW + 1, NOW - 600, MAX_SECOND):
            field = clock.field()
            self.assertEqual((second_in(field), InternalRaftRequest.FromString(field).second), (int(readings[0]),) * 2)

    def test_a_value_is_no_time(self):
        field = clock_of([NOW]).field()
        entry = InternalRaftRequest(header={"ID": 1}, put={"key": b"k", "value": field})
        self.assertEqual((second_in(entry.SerializeToString()), second_in(encode_entry(1, field))), (0, 0))
