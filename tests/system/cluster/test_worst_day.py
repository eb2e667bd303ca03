"""A member comes back from its backups and the key alone. tests/long has the whole drills."""

import shutil

from tests.support.servers.cases.drill import DrillCase, documented
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from twistedkv.server.backup.archive import BackupArchive, open_store


class WorstDayTests(DrillCase):
    def test_trust_does_not_go_back(self) -> None:
        """The data is from before all clients, but the current CA, the revocations and invitations are back."""
        restore, start, _ = documented("Disaster recovery")
        first = self.machines[0]
        self.serve(start, first)
        first.wait_for("wrote a backup")
        archive = BackupArchive(open_store(self.location), None)
        moment = archive.bases(archive.backups()[0].series)[0]
        self.as_member("user add root --no-password")
        for name in ("root", "thief"):
            self.login(self.as_member(f"user invite {name}"), name)
        self.replace_authority("root", "thief")
        self.as_member("certs revoke thief")
        until("the revocation is saved", (first.pki / "revoked").exists, HANG_S)
        old = shutil.copytree(first.pki, self.directory / "old")
        verify = f"tkv snapshot verify {self.location} --encryption-key-file=keys --index={moment.last}"
        until("the location has the trust", lambda: "client certificates: 1." in self.shell(verify, first), HANG_S)
        self.destroy()

        said = self.shell(f"{restore.strip()} --index={moment.last}", first)
        self.serve(self.printed(said, "twistedkv"), first)
        self.login(self.shell("tkv --profile=root user invite new"), "new")
        self.shell("tkv --profile=new certs renew --force")
        self.check_shut_out("thief")
        self.assertEqual((self.is_peer(first.pki), self.is_peer(old)), (True, False))
