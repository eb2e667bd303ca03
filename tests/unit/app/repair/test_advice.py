"""The command that the log advises if no member has the data."""

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.app.platform import Platform
from twistedkv.app.repair.advice import how_to_restore
from twistedkv.config.load import load_config
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.raft.messages import ConfState, HardState, SnapshotMeta
from twistedkv.storage.wal.format import RecoveredLog

OWN_URL = "http://127.0.0.1:1"
MEMBERS = f"a={OWN_URL},b=http://127.0.0.1:2"


class AdviceTests(SynchronousTestCase):
    def advice(self, *voters: int) -> str:
        """For member 1, which was founded with two members."""
        options = {"name": "a", "initial-cluster": MEMBERS, "initial-advertise-peer-urls": OWN_URL}
        wal = RecoveredLog(
            metadata=Metadata(NodeID=1).SerializeToString(),
            hard_state=HardState(),
            snapshot=SnapshotMeta(index=1, term=1, conf_state=ConfState(voters=voters)),
            entries=[],
        )
        advising = how_to_restore(load_config(options, {}), Platform(MemoryReactorClock()), None, wal)
        return self.successResultOf(Deferred.fromCoroutine(advising))

    def test_cluster(self) -> None:
        """The command names all members, or each one would become a cluster of its own."""
        advice = self.advice(1, 2)
        self.assertIn(f"--name=a --initial-cluster={MEMBERS} --initial-advertise-peer-urls={OWN_URL}`", advice)
        self.assertIn("without --join", advice)

    def test_cluster_that_has_grown(self) -> None:
        """The options do not name all members, so the command has a placeholder."""
        self.assertIn("--initial-cluster=NAME1=PEER_URL1,", self.advice(1, 2, 3))

    def test_single_member_needs_no_initial_cluster(self) -> None:
        """The command for a single member has no list of members."""
        self.assertNotIn("--initial-cluster", self.advice(1))
