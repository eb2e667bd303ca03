"""The times of revisions beside members of etcd, whose log entries have none."""

from datetime import UTC, datetime, timedelta

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S, Etcd37Process, EtcdProcess, TwistedkvProcess
from twistedkv.client import BlockingClient
from twistedkv.errors import Code, KVError


class MixedTimesTests(ServerCase):
    def test_missed_changes_of_etcd_are_undated(self) -> None:
        """Our member dates the changes that it sees at once, and refuses a time at which it was down."""
        cluster = self.cluster_of(EtcdProcess, Etcd37Process, TwistedkvProcess, secure=False)
        cluster.start()
        theirs, ours = (BlockingClient(each.endpoint, timeout_s=HANG_S) for each in cluster.members[::2])
        for client in (theirs, ours):
            self.addCleanup(client.close)

        def put_is_dated() -> bool:
            revision = theirs.put("k", "seen")
            ours.get("k")
            return revision in ours.times([revision])

        until("a change is dated", put_is_dated)
        own = ours.put("k", "own")
        cluster.members[2].stop()
        missed, down = theirs.put("k", "missed"), datetime.now(UTC)
        until("time passes", lambda: datetime.now(UTC) > down + timedelta(seconds=1))
        cluster.members[2].start()
        self.assertEqual(ours.revision_at(datetime.now(UTC) + timedelta(seconds=30)), missed)
        self.assertEqual(list(ours.times([own, missed])), [own])
        self.assertEqual(self.assertRaises(KVError, ours.revision_at, down).code, Code.FAILED_PRECONDITION)
        cluster.wait_until_equal()
