"""``revert --from-backup`` with a real member that has TLS, authentication and encryption."""

import os
import shutil
import signal
import subprocess
import sys

from tests import ROOT
from tests.support.clients.programs import TWISTEDKVCTL, run
from tests.support.security.encryption import MARKER, NEW, OLD, write_keys
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.cases.owncertificates import OwnCertificatesProcess
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import HANG_S
from tests.support.servers.launchers.production import AUTHENTICATION, ENCRYPTION

SECRET = MARKER.decode()


class RevertFromBackupTests(ServerCase):
    not_preset = (AUTHENTICATION, ENCRYPTION)

    def setUp(self):
        super().setUp()
        self.backups, self.scratch = self.directory / "backups", self.directory / "scratch"
        self.backups.mkdir()
        self.scratch.mkdir()
        self.key = write_keys(self.directory / "keys", OLD)
        self.member = OwnCertificatesProcess(self.directory / "a", None, (self.key, f"--backup-dir={self.backups}"))
        self.addCleanup(self.member.kill9)
        self.member.start()
        until("there is a snapshot", lambda: "wrote a backup" in self.member.log_since())
        pki = self.member.pki
        self.connection = [f"--endpoints={self.member.endpoint}", f"--cacert={pki}/ca.crt"]
        self.connection += [f"--cert={pki}/client.crt", f"--key={pki}/client.key"]
        self.variables = {**os.environ, "TMPDIR": str(self.scratch)}

    def tkv(self, *arguments, status=0, **variables):
        ended = run(TWISTEDKVCTL, [*self.connection, *arguments], self.variables | variables, ROOT)
        output = (ended.stdout + ended.stderr).decode()
        self.assertEqual((ended.status, "Traceback" in output), (status, False), output)
        self.assertEqual(list(self.scratch.iterdir()), [])
        return output

    def test_compacted_keys(self):
        """A user gets back the keys that the user may write, given the encryption key. No temporary file is left."""
        lease = self.tkv("lease", "grant", "600").split()[1]
        for arguments in (
            ("put", "shop/a", SECRET),
            ("put", "shop/lock", "x", f"--lease={lease}"),
            ("put", "shop/b", "old"),  # revision 4
            ("lease", "revoke", lease),
            ("del", "shop/a"),
            ("put", "shop/b", "new"),
            ("put", "shop/c", "new"),
            ("compact", "8"),
            ("user", "add", "root:pw"),
            ("user", "add", "ann:pw"),
            ("role", "add", "shop"),
            ("role", "grant-permission", "shop", "read", "shop/", "--prefix"),
            ("role", "grant-permission", "shop", "write", "shop/b"),
            ("user", "grant-role", "ann", "shop"),
            ("auth", "enable"),
        ):
            self.tkv(*arguments)
        self.member.stop()  # which saves the changes
        self.member.start()
        ann, root, backup = "--user=ann:pw", "--user=root:pw", ("--to=4", f"--from-backup={self.backups}")
        folder = ("revert", "--prefix", "shop/", *backup)
        self.assertIn("--from-backup", self.tkv(*folder[:-1], ann, status=1, TWISTEDKV_ENCRYPTION_KEY_FILE="missing"))
        self.assertIn("--encryption-key-file", self.tkv(*folder, ann, status=1))
        self.assertIn("add that key", self.tkv(*folder, ann, write_keys(self.directory / "wrong", NEW), status=1))
        self.assertIn("permission denied", self.tkv("revert", "other", *backup, ann, self.key, status=1))

        preview = self.tkv(*folder, root, "--dry-run", TWISTEDKV_ENCRYPTION_KEY_FILE=str(self.directory / "keys"))
        self.assertIn(f"+ shop/a  {SECRET}\n~ shop/b\n    - new\n    + old\n- shop/c  new\n3 keys", preview)
        self.assertRegex(preview, "--with-leases.*\n    shop/lock\n")
        self.tkv(*folder, root, self.key, status=1)  # without a confirmation
        self.assertRegex(
            self.tkv(*folder, ann, self.key, "--yes", status=1), "may not change.*\n    shop/a\n    shop/c"
        )
        self.assertEqual(self.tkv("get", "--prefix", "shop/", ann), "shop/b\nold\nshop/c\nnew\n")
        self.tkv("revert", "shop/a", *backup, root, self.key, "--yes")
        self.assertEqual(self.tkv("get", "--prefix", "shop/", ann), f"shop/a\n{SECRET}\nshop/b\nold\nshop/c\nnew\n")
        self.tkv(*folder, root, self.key, "--yes", "--with-leases")
        self.assertEqual(self.tkv("get", "--prefix", "shop/", ann), f"shop/a\n{SECRET}\nshop/b\nold\nshop/lock\nx\n")
        self.check_signals([*folder, root, self.key])

    def test_time_after_the_last_saved_change(self):
        """Without a preview, a key is not reverted to an older value than it had at that time."""
        self.tkv("put", "a", "old")
        snapshot = str(self.directory / "old.db")
        self.tkv("snapshot", "save", snapshot, self.key)
        self.tkv("put", "a", "new")
        command = ("revert", "a", f"--from-backup={snapshot}", self.key, "--yes")
        self.assertIn("--to=2", self.tkv(*command, "--to=now", status=1))
        self.assertEqual(self.tkv("get", "a"), "a\nnew\n")
        self.tkv(*command, "--to=2")
        self.assertEqual(self.tkv("get", "a"), "a\nold\n")

    def check_signals(self, command):
        """Interrupt the replay while it waits for a segment, which is a pipe."""
        copy = shutil.copytree(self.backups, self.directory / "copy")
        command = [sys.executable, "-m", "twistedkv.cli", *self.connection, *command, f"--from-backup={copy}"]
        segment = min(copy.glob("changes/*/0*.gz"))
        segment.unlink()
        os.mkfifo(segment)
        for number in (signal.SIGINT, signal.SIGTERM):
            with subprocess.Popen(command, env=self.variables, cwd=ROOT, stderr=subprocess.PIPE) as process:
                try:
                    until("the replay has begun", lambda: any(self.scratch.glob("*/db")), HANG_S)
                    process.send_signal(number)
                    _, errors = process.communicate(timeout=HANG_S)
                finally:
                    process.kill()
            self.assertIn(process.returncode, (-number, 128 + number), errors)
            self.assertEqual(list(self.scratch.iterdir()), [])
