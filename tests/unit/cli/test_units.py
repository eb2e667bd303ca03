"""A size or a duration means the same in all options of the member and of tkv."""

from datetime import UTC, datetime, timedelta

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.admin.amounts import parse_size
from twistedkv.cli.options import ByteCount, Duration, WholeSeconds
from twistedkv.config import types
from twistedkv.config.load import load_config
from twistedkv.keyspace.timeparse import parse_time


class UnitTests(SynchronousTestCase):
    def test_sizes_are_the_same_everywhere(self):
        sizes = {"8GB": 8 * 10**9, "8g": 8 * 10**9, "1.5 GiB": 3 << 29, "512Mi": 512 << 20, "10,000": 10_000, "0B": 0}
        for parse in (types.SIZE.parse, types.QUOTA.parse, ByteCount(), parse_size):
            self.assertEqual({text: parse(text) for text in sizes}, sizes)

    def test_durations_are_the_same_everywhere(self):
        durations = {"1w": 604_800, "2 days": 172_800, "1H 30min": 5400, "2000ms": 2, ".5m": 30}
        kinds = (types.DURATION, types.DURATION_OR_ZERO, types.SECONDS, types.PERIOD)
        for parse in (*(kind.parse for kind in kinds), Duration(), WholeSeconds()):
            self.assertEqual({text: parse(text) for text in durations}, durations)
        now = datetime(2030, 1, 1, tzinfo=UTC)
        for text, seconds in durations.items():
            self.assertEqual(now - parse_time(text, now), timedelta(seconds=seconds))

    def test_milliseconds_and_retention_take_units(self):
        config = load_config({"heartbeat-interval": "70ms", "election-timeout": "1.1s", "backup-keep": "3,4 weeks"}, {})
        self.assertEqual((config.heartbeat_interval_ms, config.election_timeout_ms), (70, 1100))
        self.assertEqual(config.backup_keep, types.RetentionPolicy(newest=3, weeks=4))

    def test_plain_numbers_keep_their_meaning(self):
        """The member reads integers as etcd does, and tkv reads them as decimal."""
        self.assertEqual([types.SIZE.parse(text) for text in ("0100", "0x1B", "0b11")], [64, 27, 3])
        self.assertEqual([ByteCount(clamp=True)(text) for text in ("0100", "-1")], [100, 0])
