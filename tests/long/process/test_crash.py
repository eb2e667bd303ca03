"""A member is killed many times under load. The audit that checks it is tested as well."""

import shutil
from random import Random

from tests.long import scaled
from tests.support.load.crash import FAST_ELECTION, CrashTest, Violation
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import EtcdProcess, TwistedkvProcess

ROUNDS = scaled(20)
SEED = 2


class ManyCrashesTests(ServerCase):
    def test_acknowledged_writes_survive_kill_9(self) -> None:
        """However often a member is killed under load, no acknowledged write is lost and no revision is used twice."""
        options = (*FAST_ELECTION, "--snapshot-count=500")  # so that some kills come soon after the log was cut
        crash_test = CrashTest(*self.start(TwistedkvProcess, options=options), Random(SEED))
        for number in range(ROUNDS):
            crash_test.round(number)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 20 * ROUNDS)


class ForgetfulEtcd(EtcdProcess):
    """An etcd that loses its data whenever it is killed."""

    def kill9(self) -> None:
        """Kill it, and delete its data."""
        super().kill9()
        shutil.rmtree(self.directory / "data")


class EtcdCrashTests(ServerCase):
    """Tests the audit with etcd."""

    def test_etcd_passes_the_audit(self) -> None:
        """etcd passes the same rounds, so the audit requires nothing that etcd does not guarantee."""
        crash_test = CrashTest(*self.start(EtcdProcess, options=FAST_ELECTION), Random(SEED))
        for number in range(2):
            crash_test.round(number)
        self.assertGreaterEqual(crash_test.auditor.acknowledged, 40)

    def test_a_server_that_forgets_is_found(self) -> None:
        """A server that loses its data fails the audit."""
        with self.assertRaisesRegex(Violation, "are lost: the store is at 1"):
            CrashTest(*self.start(ForgetfulEtcd, options=FAST_ELECTION), Random(SEED)).round(0)
