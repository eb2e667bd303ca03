"""doctor has real members test their links and their backups."""

import json
from pathlib import Path
from threading import Event

from tests.support.clients.twistedkvctl import TWISTEDKVCTL, CommandCase, run
from tests.support.security.encryption import NEW, OLD, keyring, write_keys
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import TwistedkvProcess, free_ports
from twistedkv.app.restore.verifyworker import run_verify_worker
from twistedkv.pb.diagnosis_pb2 import BackupVerification
from twistedkv.server.diagnosis.backupverifier import DIRECTORY_NAME, VerifyJob


class DoctorTests(CommandCase):
    def found(self, *options: str) -> str:
        """The findings, one in each line."""
        ended = run(TWISTEDKVCTL, ["doctor", "-w", "json", *options], self.environment(), self.home)
        return "\n".join(f"{each['level']}: {each['text']} {each.get('advice')}" for each in json.loads(ended.stdout))

    def test_links(self) -> None:
        """A recorded peer URL is wrong if nothing listens there, and also if a port for clients does."""
        cluster = self.cluster_of(TwistedkvProcess, TwistedkvProcess)
        cluster.start()
        self.server, second = cluster.members
        until("the links work", lambda: "ok: the links between all members" in self.found())
        self.assertRegex(self.found(), r"ok: round-trip times: m1 to m2 [\d.]+ ms")
        update = ("member", "update", f"{cluster.id_of(second):x}")
        cluster.ctl(*update, f"--peer-urls={second.endpoint},https://127.0.0.1:{free_ports(1)[0]}")
        until("both URLs fail", lambda: self.found().count("problem: m1 cannot reach m2") == 2)
        self.assertIn(f"{' '.join(update)} --peer-urls={second.peer_url}", self.found())

    def test_restore(self) -> None:
        """The member restores with the keys that its file has now, and only for root. It keeps no files."""
        key, backups = self.path("key"), self.path("backups")
        backups.mkdir()
        options = [write_keys(key, OLD), f"--backup-dir={backups}"]
        (self.server,) = self.start(TwistedkvProcess, options=options, plaintext=True)
        until("a backup is restored", lambda: "ok: m1 restored the newest backup" in self.found("--production"))
        self.assertFalse((self.server.directory / "data" / DIRECTORY_NAME).exists())
        write_keys(key, NEW)
        self.assertRegex(self.found("--production"), f"problem: m1 failed to restore .*{keyring(OLD).current}")
        for command in ("user add root:pw", "user add guest:pw", "auth enable"):
            self.tkv(*command.split())
        found = self.found("--user=guest:pw")
        self.assertRegex(found, "warning: no restore was tested .* root")
        self.assertNotIn(str(backups), found)

    def test_trials_without_a_verdict(self) -> None:
        """A trial does not begin without space, and ends if it is interrupted or if its member is gone."""
        directory = str(self.path("trial"))
        job = VerifyJob(str(self.directory), "series", "", "", directory, database_bytes=0, member_pid=-1)
        interrupted = Event()
        interrupted.set()
        for result, reason in (
            (run_verify_worker(job._replace(database_bytes=1 << 60), Event()), "free space"),
            (run_verify_worker(job, interrupted), "did not end"),
            (run_verify_worker(job, Event()), "status -9"),
        ):
            self.assertEqual(result.outcome, BackupVerification.NOT_TESTED)
            self.assertIn(reason, result.reason)
        self.assertFalse(Path(directory).exists())
